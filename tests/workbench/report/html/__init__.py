"""The HTML report. `page` assembles it from the `charts` and the message `diagram`."""
