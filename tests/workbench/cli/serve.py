"""`./maelstrom serve`: serves the runs in store/ over HTTP."""

from __future__ import annotations

import errno
import io
import re
import sys
from contextlib import suppress
from functools import partial
from html import escape
from http import HTTPStatus
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, BinaryIO
from urllib.parse import quote

from workbench.cli.flags import Parser
from workbench.report.html import page
from workbench.store import run_files

MAX_RUNS_LISTED = 500  # older runs can still be reached through their workload's folder
# The last match in results.edn is the overall verdict. A regex is used because parsing a large
# results file would take about a second.
VALID_ENTRY = re.compile(r":valid\? (true|false|:unknown)")
LOOPBACK_ADDRESS = "127.0.0.1"
# Checking the Host header defeats DNS rebinding, where another site's name resolves to localhost.
LOCAL_HOST_HEADER = re.compile(r"(localhost|127\.0\.0\.1)(:\d+)?", re.IGNORECASE)


def runs(folder: Path) -> list[Path]:
    """Lists the run folders, newest first, without duplicates from symlinks such as `latest`."""
    targets = {path.resolve() for path in folder.glob("*/*") if path.is_dir()}
    run_folders = (path for path in targets if path.parent.parent == folder)
    return sorted(run_folders, key=lambda path: path.name, reverse=True)


def verdict(run: Path) -> str:
    """Returns "valid", "invalid", "unknown", or "unfinished" if the run has no results."""
    try:
        matches = VALID_ENTRY.findall((run / "results.edn").read_text("utf-8", "replace"))
    except OSError:
        matches = []
    words = {"true": "valid", "false": "invalid", ":unknown": "unknown"}
    return words[matches[-1]] if matches else "unfinished"


def index_page(folder: Path) -> str:
    """Returns the HTML of the index page."""
    rows = [_index_row(run, folder) for run in runs(folder)[:MAX_RUNS_LISTED]]
    if not rows:
        return page.document("Runs", "<h1>Runs</h1><p>No runs yet. See ./maelstrom test --help")
    table = f'<div class="scroll"><table class="runs">{"".join(rows)}</table></div>'
    return page.document("Runs", f"<h1>Runs</h1>{table}")


def _index_row(run: Path, store: Path) -> str:
    word = verdict(run)
    url = quote(f"/{run.relative_to(store)}/", errors="surrogatepass")
    name = escape(f"{run.parent.name} {run_files.start_time(run.name)}")
    command = escape(run_files.recorded_command(run))
    return (
        f'<tr class="{word}"><td><b>{word}</b><td><a href="{url}{page.FILE_NAME}">{name}</a>'
        f'<td><a href="{url}">files</a><td><code>{command}</code>'
    )


class Handler(SimpleHTTPRequestHandler):
    """Serves the index page and the runs' files. Generates a missing report.html on demand."""

    server: Server
    extensions_map = SimpleHTTPRequestHandler.extensions_map | dict.fromkeys(
        (".edn", ".jsonl", ".log", ".txt"), "text/plain; charset=utf-8"
    )

    def translate_path(self, path: str) -> str:
        return str(run_files.resolve_latest(Path(super().translate_path(path))))

    def send_head(self) -> Any:
        """Rejects requests for other hosts and for paths outside the store."""
        try:
            path = Path(self.translate_path(self.path)).resolve()
        except (OSError, RuntimeError, ValueError):  # a symlink loop or a NUL byte
            path = Path("/")

        is_local = self.server.server_address[0] == LOOPBACK_ADDRESS
        if is_local and not LOCAL_HOST_HEADER.fullmatch(self.headers.get("Host", "")):
            return self.send_error(HTTPStatus.FORBIDDEN, "Host must be localhost")
        if not path.is_relative_to(self.directory):
            return self.send_error(HTTPStatus.NOT_FOUND)

        if path == Path(self.directory):
            return self._send(index_page(path))
        if path.name == page.FILE_NAME and not path.exists():
            # If this is not a run's folder, no report is written and the request gets a 404.
            with suppress(OSError):
                page.write(path.parent)
        return super().send_head()

    def _send(self, text: str) -> BinaryIO:
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Type", "text/html; charset=utf-8")
        self.send_header("Cache-Control", "no-store")  # so that reloading shows new runs
        self.end_headers()
        return io.BytesIO(text.encode("utf-8", "replace"))


class Server(ThreadingHTTPServer):
    """An HTTP server that does not log an error when a browser drops its connection."""

    def handle_error(self, request: Any, client_address: Any) -> None:
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(request, client_address)


def server(folder: Path, port: int, host: str = LOOPBACK_ADDRESS) -> Server:
    """Returns a server for the store in `folder`. Raises OSError if it cannot bind the address."""
    handler = partial(Handler, directory=str(folder.resolve()))
    try:
        return Server((host, port), handler)
    except OSError as error:
        options = "--port" if host == LOOPBACK_ADDRESS else "--port or --host"
        why = f"{error.strerror}; try another {options}"
        raise OSError(error.errno, why, f"{host}:{port}") from error


def main(argv: list[str]) -> int:
    """Serves until Ctrl-C. Raises OSError if there is no store or the port is in use."""
    parser = Parser(prog="maelstrom serve", description="Serves the runs in store/ over HTTP.")
    parser.add_argument(
        "-p",
        "--port",
        type=int,
        default=8080,
        metavar="N",
        help="port to listen on, or 0 for any free port (default: %(default)s)",
    )
    parser.add_argument(
        "-b",
        "--host",
        default=LOOPBACK_ADDRESS,
        help="address to listen on; 0.0.0.0 exposes all runs to the network (default: %(default)s)",
    )
    args = parser.parse_args(argv)

    folder = Path("store")
    if not folder.is_dir():
        raise FileNotFoundError(errno.ENOENT, "no runs found; run ./maelstrom test first", "store")
    with server(folder, args.port, args.host) as http_server:
        print(f"http://{args.host}:{http_server.server_port}/ (press Ctrl-C to stop)", flush=True)
        http_server.serve_forever()
    return 0
