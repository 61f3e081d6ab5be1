"""`./maelstrom serve`: shows the runs in store/ in a web browser."""

from __future__ import annotations

import argparse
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

from workbench.report import html
from workbench.store import folder as store

MAX_RUNS_LISTED = 500  # older runs are in the folder of their workload
# The last verdict in results.edn is that of the run. To parse all of a long file takes a second.
VALID_ENTRY = re.compile(r":valid\? (true|false|:unknown)")
LOOPBACK_ADDRESS = "127.0.0.1"
# A foreign site whose name leads to this machine sends another Host (DNS rebinding).
LOCAL_HOST_HEADER = re.compile(r"(localhost|127\.0\.0\.1)(:\d+)?", re.IGNORECASE)


def runs(folder: Path) -> list[Path]:
    """Lists the folders of all runs, newest first. Links such as `latest` lead to one of them."""
    targets = {path.resolve() for path in folder.glob("*/*") if path.is_dir()}
    run_folders = (path for path in targets if path.parent.parent == folder)
    return sorted(run_folders, key=lambda path: path.name, reverse=True)


def verdict(run: Path) -> str:
    """Returns the verdict as a word; "unfinished" for a run without results."""
    try:
        matches = VALID_ENTRY.findall((run / "results.edn").read_text("utf-8", "replace"))
    except OSError:
        matches = []
    words = {"true": "valid", "false": "invalid", ":unknown": "unknown"}
    return words[matches[-1]] if matches else "unfinished"


def listing(folder: Path) -> str:
    """Returns the page that lists the runs."""
    rows = []
    for run in runs(folder)[:MAX_RUNS_LISTED]:
        word, url = verdict(run), quote(f"/{run.relative_to(folder)}/", errors="surrogatepass")
        name = escape(f"{run.parent.name} {store.start_time(run.name)}")
        rows.append(
            f'<tr class="{word}"><td><b>{word}</b><td><a href="{url}{html.FILE_NAME}">{name}</a>'
            f'<td><a href="{url}">files</a><td><code>{escape(store.command(run))}</code>'
        )
    if not rows:
        return html.document("Runs", "<h1>Runs</h1><p>There are none yet: ./maelstrom test --help")
    table = f'<div class="scroll"><table class="runs">{"".join(rows)}</table></div>'
    return html.document("Runs", f"<h1>Runs</h1>{table}")


class Handler(SimpleHTTPRequestHandler):
    """Serves the list of runs, their folders and their files. Logs are sent as plain text."""

    server: Server
    extensions_map = SimpleHTTPRequestHandler.extensions_map | dict.fromkeys(
        (".edn", ".jsonl", ".log", ".txt"), "text/plain; charset=utf-8"
    )

    def translate_path(self, path: str) -> str:
        return str(store.find(Path(super().translate_path(path))))

    def send_head(self) -> Any:
        """Refuses requests for other hosts, and paths that lead out of the store."""
        try:
            path = Path(self.translate_path(self.path)).resolve()
        except (OSError, RuntimeError, ValueError):  # a circular link, a NUL byte
            path = Path("/")
        is_local = self.server.server_address[0] == LOOPBACK_ADDRESS
        if is_local and not LOCAL_HOST_HEADER.fullmatch(self.headers.get("Host", "")):
            return self.send_error(HTTPStatus.FORBIDDEN, "Only for localhost")
        if not path.is_relative_to(self.directory):
            return self.send_error(HTTPStatus.NOT_FOUND)
        if path == Path(self.directory):
            return self._send(listing(path))
        if path.name == html.FILE_NAME and not path.exists():
            with suppress(OSError):  # the folder is not a run's, so the answer is 404
                html.write(path.parent)
        return super().send_head()

    def _send(self, text: str) -> BinaryIO:
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Type", "text/html; charset=utf-8")
        self.send_header("Cache-Control", "no-store")  # a reload shows new runs
        self.end_headers()
        return io.BytesIO(text.encode("utf-8", "replace"))


class Server(ThreadingHTTPServer):
    """Serves the store. A browser may close a connection at any time."""

    def handle_error(self, request: Any, client_address: Any) -> None:
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(request, client_address)


def server(folder: Path, port: int, host: str = LOOPBACK_ADDRESS) -> Server:
    """Returns a server of this store. Raises OSError if it cannot listen there."""
    handler = partial(Handler, directory=str(folder.resolve()))
    try:
        return Server((host, port), handler)
    except OSError as error:
        options = "--port" if host == LOOPBACK_ADDRESS else "--port or --host"
        why = f"{error.strerror}; try another {options}"
        raise OSError(error.errno, why, f"{host}:{port}") from error


def main(argv: list[str]) -> int:
    """Serves until Ctrl-C. Raises OSError if there is no store or the port is in use."""
    parser = argparse.ArgumentParser(prog="maelstrom serve", description=__doc__)
    port_help = "port on this machine, 0 for a free one; default: %(default)s"
    parser.add_argument("-p", "--port", type=int, default=8080, metavar="N", help=port_help)
    host_help = (
        "address to listen on; 0.0.0.0 lets other machines read all runs; default: %(default)s"
    )
    parser.add_argument("-b", "--host", default=LOOPBACK_ADDRESS, help=host_help)
    args = parser.parse_args(argv)
    folder = Path("store")
    if not folder.is_dir():
        raise FileNotFoundError(
            errno.ENOENT, "there are no runs; run ./maelstrom test first", "store"
        )
    with server(folder, args.port, args.host) as http_server:
        print(f"http://{args.host}:{http_server.server_port}/ (to stop: Ctrl-C)", flush=True)
        http_server.serve_forever()
    return 0
