"""Settings for all tests."""

import os
from contextlib import suppress

with suppress(ImportError):  # test_map.py needs only pytest
    from hypothesis import settings

    # An example may be slow on a busy machine, which is not a failure.
    settings.register_profile("no deadline", deadline=None)
    settings.load_profile("no deadline")

os.environ.pop("MAELSTROM_DATA_DIR", None)  # nodes that tests start must not share a folder
os.environ["MAELSTROM_REPORT"] = "no"  # skips report.html, which takes time
