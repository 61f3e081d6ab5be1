"""`./maelstrom serve`: the index page, on-demand reports, and access control."""

from __future__ import annotations

import http.client
import re
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from workbench.cli import serve

HISTORY = """\
{:type :invoke, :f :read, :value nil, :time 0, :process 0, :index 0}
{:type :ok, :f :read, :value 1, :time 2000000, :process 0, :index 1}
"""
RUNS = {  # folder -> results.edn
    "echo/20260101T000000.000Z": "{:valid? true}",
    "lin-kv/20260102T000000.000Z": "{:workload {:valid? true},\n :valid? false}",
    "echo/20260103T000000.000Z": "{:workload\n {:valid? true},\n :valid? :unknown}",
}


@pytest.fixture
def port(tmp_path: Path) -> Iterator[int]:
    """Serves a store with three finished runs and an unfinished one. Yields the port."""
    (tmp_path / "secret").write_text("secret")
    store = tmp_path / "store"
    for name, results in RUNS.items():
        (store / name).mkdir(parents=True)
        (store / name / "results.edn").write_text(results)
        (store / name / "history.edn").write_text(HISTORY)
    (store / "echo/20260104T000000.000Z").mkdir()
    (store / next(iter(RUNS)) / "jepsen.log").write_text(
        "Command line:\n./maelstrom test --rate '<b>'"
    )
    (store / "latest").symlink_to("echo/20260103T000000.000Z")
    (store / "out").symlink_to(tmp_path)
    with serve.server(store, 0) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_port
        server.shutdown()


def get(port: int, path: str, host: str = "localhost") -> tuple[int, str]:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=120)
    connection.request("GET", path, headers={"Host": host})
    response = connection.getresponse()
    return response.status, response.read().decode()


def test_the_index_lists_runs_newest_first(port: int) -> None:
    status, text = get(port, "/")
    assert status == 200
    assert re.findall(r"<b>(\w+)</b>", text) == ["unfinished", "unknown", "invalid", "valid"]
    assert "--rate &#x27;&lt;b&gt;&#x27;" in text


def test_latest_resolves_without_a_symlink(port: int, tmp_path: Path) -> None:
    (tmp_path / "store" / "latest").unlink()
    status, text = get(port, "/latest/report.html")
    assert status == 200 and "2026-01-03" in text


def test_a_missing_report_is_generated_on_request(port: int, tmp_path: Path) -> None:
    page = "/lin-kv/20260102T000000.000Z/report.html"
    assert f'href="{page}"' in get(port, "/")[1]
    status, text = get(port, page)
    assert status == 200 and "<title>lin-kv 2026-01-02" in text
    assert (tmp_path / "store" / page[1:]).read_text() == text
    assert get(port, "/echo/report.html")[0] == 404, "a folder that is not a run has no report"


@pytest.mark.parametrize("path", ["/../secret", "/%2e%2e/secret", "/out/secret", "/out/", "/%00"])
def test_paths_outside_the_store_are_rejected(port: int, path: str) -> None:
    status, text = get(port, path)
    assert status == 404 and "secret" not in text


def test_a_foreign_host_header_is_rejected(port: int) -> None:
    assert get(port, "/", host="example.com")[0] == 403
    assert get(port, "/", host=f"127.0.0.1:{port}")[0] == 200


def test_any_host_header_is_accepted_on_a_public_address(port: int, tmp_path: Path) -> None:
    with serve.server(tmp_path / "store", 0, "0.0.0.0") as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        assert get(server.server_port, "/", host="laptop.example")[0] == 200
        server.shutdown()


def test_a_port_in_use_suggests_another(port: int, tmp_path: Path) -> None:
    with pytest.raises(OSError, match="try another --port"):
        serve.server(tmp_path, port)
