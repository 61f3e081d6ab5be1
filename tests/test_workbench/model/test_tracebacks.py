"""Extracting the error and the user's innermost frame from stack traces in various languages."""

from __future__ import annotations

import pytest

from workbench.model.tracebacks import NODE_PY, logged_errors

FAILURES = {  # stderr -> (error, location)
    f"""\
Traceback (most recent call last):
  File "{NODE_PY}", line 340, in _serve
    handler(msg)
  File "/home/me/add.py", line 7, in add
    json.dumps(set())
  File "/usr/lib/python3.12/json/__init__.py", line 231, in dumps
TypeError: not serializable""": ("TypeError: not serializable", "/home/me/add.py:7"),
    """\
Traceback (most recent call last):
  File "/home/me/add.py", line 7, in add
    node.reply(msg, {"type": "add_ok", "all": set()})
  File "/home/me/node.py", line 196, in reply
TypeError: in a copy of node.py""": ("TypeError: in a copy of node.py", "/home/me/add.py:7"),
    """\
Traceback (most recent call last):
  File "/home/me/node.py", line 7, in add
TypeError: in a program of that name""": (
        "TypeError: in a program of that name",
        "/home/me/node.py:7",
    ),
    """\
panic: assignment to entry in nil map [recovered]

goroutine 1 [running]:
runtime.mapassign(...)
\t/usr/local/go/src/runtime/map.go:578 +0x3c
main.main()
\t/home/me/main.go:12 +0x1d""": (
        "panic: assignment to entry in nil map [recovered]",
        "/home/me/main.go:12",
    ),
    """\
handler failed TypeError: x is not a function
    at emit (node:events:519:28)
    at add (/home/me/add.js:7:3)""": (
        "handler failed TypeError: x is not a function",
        "/home/me/add.js:7",
    ),
    """\
java.lang.NullPointerException: no x
\tat java.base/java.util.Objects.requireNonNull(Objects.java:233)
\tat Main.add(Main.java:12)""": ("java.lang.NullPointerException: no x", "Main.java:12"),
    """\
add.rb:7:in 'add': no x (KeyError)
\tfrom add.rb:20:in 'main'""": ("add.rb:7:in 'add': no x (KeyError)", "add.rb:7"),
    """\
thread 'main' (7) panicked at src/main.rs:3:5:
no x
stack backtrace:
   0: __rustc::rust_begin_unwind
             at /rustc/5980/library/std/src/panicking.rs:689:5""": (
        "thread 'main' (7) panicked at src/main.rs:3:5: no x",
        "src/main.rs:3",
    ),
    """\
fatal error: concurrent map read and map write

goroutine 22 [running]:
runtime.throw({0x50f1c3, 0x21})
\t/usr/lib/go-1.19/src/runtime/panic.go:992 +0x71
main.main.func2({{0xc0000183b0, 0x2}})
\t/home/me/main.go:21 +0x138

goroutine 1 [chan receive]:
main.main()
\t/home/me/other.go:7 +0x1d""": (
        "fatal error: concurrent map read and map write",
        "/home/me/main.go:21",
    ),
    """\
fatal error: 2026/12/23 07:23:42 Received {c2 n0 {"type":"read","msg_id":1}}
concurrent map writes

goroutine 22 [running]:
main.main.func2({{0xc0000183b0, 0x2}})
\t/home/me/main.go:21 +0x138""": ("fatal error: concurrent map writes", "/home/me/main.go:21"),
    """\
fatal error: concurrent map writes2026/12/23 07:23:42 Received {c2 n0 {"type":"read","msg_id":1}}


goroutine 22 [running]:
main.main.func2({{0xc0000183b0, 0x2}})
\t/home/me/main.go:22 +0x138""": ("fatal error: concurrent map writes", "/home/me/main.go:22"),
    """\
Warning: Undefined array key 0 in /home/me/node.php on line 8""": (
        "Warning: Undefined array key 0 in /home/me/node.php on line 8",
        "/home/me/node.php:8",
    ),
    """\
PHP Fatal error:  Uncaught Error: no x in /home/me/node.php:3
Stack trace:
#0 /home/me/node.php(6): add(NULL)""": (
        "PHP Fatal error:  Uncaught Error: no x in /home/me/node.php:3",
        "/home/me/node.php:3",
    ),
    """\
WARNING: DATA RACE
Read at 0x00c000120000 by goroutine 8:
  main.main.func2()
      /home/me/main.go:30 +0x64""": ("WARNING: DATA RACE", "/home/me/main.go:30"),
    """\
Unhandled exception. System.AggregateException: One or more errors occurred.
 ---> System.Exception: no x
   at Program.Add() in /home/me/Program.cs:line 7""": (
        "System.Exception: no x",
        "/home/me/Program.cs:7",
    ),
    """\
n1 got 7Traceback (most recent call last):
  File "/home/me/add.py", line 7, in add
KeyError: 'x'""": ("KeyError: 'x'", "/home/me/add.py:7"),
    """\
  + Exception Group Traceback (most recent call last):
  |   File "/home/me/add.py", line 20, in main
  |     async with asyncio.TaskGroup() as group:
  | ExceptionGroup: unhandled errors in a TaskGroup (1 sub-exception)
  +-+---------------- 1 ----------------
    | Traceback (most recent call last):
    |   File "/home/me/add.py", line 7, in add
    | KeyError: 'x'
    +------------------------------------""": ("KeyError: 'x'", "/home/me/add.py:7"),
    "./add:7:in `fetch': no x (KeyError)": ("./add:7:in `fetch': no x (KeyError)", ""),
    "error 10: n1 does not know 'gosip'": ("error 10: n1 does not know 'gosip'", ""),
    "n0 went on at 7:30": None,
}


@pytest.mark.parametrize("text", FAILURES)
def test_finds_a_stack_trace_among_other_output(text: str) -> None:
    expected = FAILURES[text]
    detected = [*logged_errors(["n0 term 1: follower", *text.split("\n"), "n0 goes on", ""])]
    assert detected == ([expected] if expected else [])


def test_an_error_ends_where_the_next_one_starts() -> None:
    lines = ["panic: a", "\t/home/me/main.go:12", "panic: b"]
    assert [*logged_errors(lines)] == [("panic: a", "/home/me/main.go:12"), ("panic: b", "")]
