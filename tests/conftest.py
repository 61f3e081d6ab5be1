"""Settings for all tests."""

import os
from contextlib import suppress

with suppress(ImportError):  # test_map.py needs only pytest
    from hypothesis import settings

    # A slow example on a busy machine is not a failure.
    settings.register_profile("no deadline", deadline=None)
    settings.load_profile("no deadline")

os.environ.pop("MAELSTROM_DATA_DIR", None)  # otherwise all test nodes would share one data dir
os.environ["MAELSTROM_REPORT"] = "no"  # skip report.html, which is slow to render
