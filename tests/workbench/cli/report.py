"""`./maelstrom report`: writes report.html for recorded runs."""

from __future__ import annotations

from pathlib import Path

from workbench.cli.flags import Parser, non_negative
from workbench.report.html import page
from workbench.store import run_files


def main(argv: list[str]) -> int:
    """Writes each report and prints its path. Raises OSError if a folder does not contain a run."""
    parser = Parser(prog="maelstrom report", description="Writes report.html for recorded runs.")
    parser.add_argument(
        "folders",
        metavar="DIR",
        nargs="*",
        default=["store/latest"],
        help="a run's folder (default: store/latest)",
    )
    for name, bound in ("--from", "start"), ("--to", "end"):
        help = f"{bound} of the time window to show in detail"
        parser.add_argument(name, metavar="SECONDS", type=non_negative, dest=bound, help=help)
    args = parser.parse_args(argv)
    if args.end is not None and args.end <= (args.start or 0):
        parser.error("--to must be later than --from")
    for folder in args.folders:
        print(page.write(run_files.resolve_latest(Path(folder)), args.start, args.end))
    return 0
