"""The goal of the search: which small run is the better one, and which is good enough."""

from __future__ import annotations

import math
import time
from dataclasses import replace
from typing import NamedTuple

from workbench.model.options import Options
from workbench.report.trace import MAX_LINES
from workbench.search.attempt import SmallRun
from workbench.search.failure import INVALID, Failure

# So many seconds after the first failure, a run with so many lines is good enough. The user should
# see a dozen messages while the test still runs, but a long run is better than a long wait.
LINES_BY_SECONDS = {0: 4, 1: 12, 2: MAX_LINES, 10: math.inf}


class SearchRequest(NamedTuple):
    """Tells the search which test is given, and which failure to look for."""

    given: Options
    startup: float | None = None  # seconds that nodes need until they can answer, if that is known
    seconds: float = math.inf
    wanted: Failure | None = None  # how a run should fail; None if any failure will do


class Goal:
    """Judges the small runs that fail."""

    def __init__(self, request: SearchRequest) -> None:
        self._wanted: Failure | None = None  # if no request says it, the first failure does
        self._first_failure_at = math.inf  # of a run that is no guess
        self.follow(request)

    def follow(self, request: SearchRequest) -> None:
        """Takes a new request. The failure that is wanted stays, unless the request names one."""
        self.given = replace(
            request.given,
            test_count=1,
            availability=None,
            verbose=False,
            log_stderr=False,
            log_net_send=False,
            log_net_recv=False,
            notes=(),
            command=(),
            search=None,
            trial=True,
            quiet=False,
            data_dirs=request.given.has_data_dirs,  # even in a trial without kills
        )
        self.startup = request.startup
        self.deadline = time.monotonic() + request.seconds
        self._wanted = request.wanted or self._wanted

    def is_relevant(self, run: SmallRun) -> bool:
        """Returns whether a failure counts. If nodes cannot serve at all, the given test tells."""
        return run.failure.kind == INVALID or (self.startup is not None and bool(run.steps))

    def note(self, run: SmallRun) -> None:
        """Notes a relevant failure."""
        self._wanted = self._wanted or run.failure
        if not self.is_guess(run):
            self._first_failure_at = min(self._first_failure_at, time.monotonic())

    def is_guess(self, run: SmallRun) -> bool:
        """Returns whether a run may have failed only because it was made faster."""
        may_be_too_short = run.options.recovery != self.given.recovery and not run.is_sure
        return may_be_too_short or run.options.simulate != self.given.simulate

    def rank(self, run: SmallRun) -> tuple[float, ...]:
        """Orders runs, the best one first: it fails as is wanted, and it is small."""
        return not self._is_wanted(run), *run.size

    def is_met_by(self, run: SmallRun | None) -> bool:
        """Returns whether a run can be shown. The longer a search takes, the longer it may be."""
        passed = time.monotonic() - self._first_failure_at
        limits = [lines for seconds, lines in LINES_BY_SECONDS.items() if seconds <= passed]
        return run is not None and self._is_wanted(run) and len(run.lines) <= max(limits, default=0)

    def _is_wanted(self, run: SmallRun) -> bool:
        return not self._wanted or run.failure.is_like(self._wanted)
