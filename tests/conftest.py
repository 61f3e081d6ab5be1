"""Settings for all tests."""

import os
import sys
from contextlib import suppress

import pytest

# Hypothesis is optional, and the tests that need it skip without it.
with suppress(ImportError):
    from hypothesis import HealthCheck, settings

    # Disable Hypothesis's time limits, which a busy machine could exceed.
    settings.register_profile(
        "repeatable", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=True
    )
    settings.load_profile("repeatable")

# Nodes start with `#!/usr/bin/env python3`, which could otherwise find a Python that is too old.
os.environ["PATH"] = os.pathsep.join([os.path.dirname(sys.executable), *os.get_exec_path()])
os.environ.pop("MAELSTROM_DATA_DIR", None)  # otherwise all test nodes would share one data dir
os.environ["MAELSTROM_REPORT"] = "no"  # skip report.html, which is slow to render


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Prints what passing tests have recorded with record_property("summary", line)."""
    for report in terminalreporter.stats.get("passed", []):
        for name, value in report.user_properties:
            if name == "summary":
                terminalreporter.write_line(value)
