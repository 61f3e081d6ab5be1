"""Settings for all tests."""

import os
from contextlib import suppress

import pytest

# Hypothesis is optional here, so that test_map.py can run with only pytest installed.
with suppress(ImportError):
    from hypothesis import settings

    # Disable Hypothesis's time limit per example, which a busy machine could exceed.
    settings.register_profile("no deadline", deadline=None)
    settings.load_profile("no deadline")

os.environ.pop("MAELSTROM_DATA_DIR", None)  # otherwise all test nodes would share one data dir
os.environ["MAELSTROM_REPORT"] = "no"  # skip report.html, which is slow to render


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Prints what passing tests have recorded with record_property("summary", line)."""
    for report in terminalreporter.stats.get("passed", []):
        for name, value in report.user_properties:
            if name == "summary":
                terminalreporter.write_line(value)
