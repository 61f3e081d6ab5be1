"""Settings for all tests."""

import atexit
import os
import shlex
import shutil
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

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
BIN = Path(tempfile.mkdtemp())
atexit.register(shutil.rmtree, BIN)
(BIN / "python3").write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} "$@"\n')
(BIN / "python3").chmod(0o755)
os.environ["PATH"] = os.pathsep.join([str(BIN), *os.get_exec_path()])

os.environ.pop("MAELSTROM_DATA_DIR", None)  # otherwise all test nodes would share one data dir
os.environ["MAELSTROM_REPORT"] = "no"  # skip report.html, which is slow to render


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--cases", type=int, default=36, help="random cases in test_liveness.py")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "case_number" in metafunc.fixturenames:
        metafunc.parametrize("case_number", range(metafunc.config.getoption("--cases")))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Prints what passing tests have recorded with record_property("summary", line)."""
    for report in terminalreporter.stats.get("passed", []):
        for name, value in report.user_properties:
            if name == "summary":
                terminalreporter.write_line(value)
