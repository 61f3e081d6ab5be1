"""`./maelstrom report`: writes report.html for recorded runs."""

from __future__ import annotations

import argparse
from pathlib import Path

from workbench.cli.arguments import amount
from workbench.report import html
from workbench.store import folder as store


def main(argv: list[str]) -> int:
    """Writes the pages of these runs. Raises OSError for a folder that is not a run's."""
    parser = argparse.ArgumentParser(prog="maelstrom report", description="Writes report.html.")
    parser.add_argument(
        "folders",
        metavar="DIR",
        nargs="*",
        default=["store/latest"],
        help="folder of a run; default: store/latest",
    )
    for name, bound in ("--from", "start"), ("--to", "end"):
        help_text = f"{bound} of the stretch of time to draw in detail, in seconds"
        parser.add_argument(name, metavar="S", type=amount, dest=bound, help=help_text)
    args = parser.parse_args(argv)
    if args.end is not None and args.end <= (args.start or 0):
        parser.error("--to must be later than --from")
    for folder in args.folders:
        print(html.write(store.find(Path(folder)), args.start, args.end))
    return 0
