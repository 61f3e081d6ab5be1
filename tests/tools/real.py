"""`make real`: tests raft.py on the real Maelstrom, and never on the workbench.

It runs the README's lin-kv commands, except those that need the workbench, and both transaction
workloads under partitions. The exit status is 0 if each has the expected verdict: invalid with
--unreplicated, and otherwise valid.
"""

from __future__ import annotations

import os
import re
import runpy
import shlex
import subprocess
import sys

from support import ROOT
from workbench.cli.flags import first_extension

UNREPLICATED = " -- --unreplicated"
TRANSACTIONS = [
    f"test -w {workload} --bin raft.py --node-count 3 --concurrency 2n --time-limit 10 --rate 30 "
    "--nemesis partition --nemesis-interval 2"
    for workload in ("txn-list-append", "txn-rw-register")
]
# Maelstrom's exit status for each verdict, and text from its output. An invalid run must be so for
# the right reason, and not because no operation succeeded.
VALID = 0, "Everything looks good!"
INVALID = 1, ":linearizable {:valid? false"
MAX_SECONDS = 600  # for one test


def commands() -> list[str]:
    """Returns the arguments of each test."""
    readme = (ROOT / "README.md").read_text("utf-8")
    readme = re.sub(r" \\\n +", " ", readme)  # joins continued lines

    from_readme = []
    with_raft = []  # the --unreplicated commands, without that flag
    for command in re.findall(r"\./maelstrom (test -w lin-kv [^`\n]*)", readme):
        test_args, _, _ = command.partition(" -- ")
        if first_extension(shlex.split(test_args)):  # only the workbench can run it
            continue
        from_readme.append(command)
        if UNREPLICATED in command:
            with_raft.append(command.removesuffix(UNREPLICATED))
    return [*from_readme, *with_raft, *TRANSACTIONS]


def main() -> int:
    launcher = runpy.run_path(str(ROOT / "maelstrom"))
    real, _ = launcher["choose"](["test"])
    if not real:
        sys.exit(
            "make real needs the real Maelstrom and Java. Run `make maelstrom`, or set $MAELSTROM "
            "to its path."
        )

    failures = 0
    for command in commands():
        status, text = INVALID if UNREPLICATED in command else VALID
        done = subprocess.run(
            [sys.executable, "maelstrom", *shlex.split(command)],
            env={**os.environ, "MAELSTROM": real},  # leaves the launcher no other choice
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            encoding="utf-8",
            errors="replace",
            timeout=MAX_SECONDS,
        )
        is_expected = done.returncode == status and text in done.stdout
        print(f"{'ok' if is_expected else 'FAILED':6} ./maelstrom {command}", flush=True)
        if not is_expected:
            failures += 1
            print(f'Expected "{text}". The output ends with:\n{done.stdout[-3000:]}')
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
