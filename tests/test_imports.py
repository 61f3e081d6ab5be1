"""The workbench's modules import each other in one direction."""

from __future__ import annotations

import ast
from graphlib import TopologicalSorter
from pathlib import Path

import workbench

STEPS = ["clock", "files", "judge", "run", "explain", "search", "commands"]


def step(parts: tuple[str, ...]) -> int:
    """The place in STEPS of a module, given by the parts of its path."""
    return STEPS.index(parts[1]) if parts[1] in STEPS else len(STEPS) - 1


def test_modules_import_each_other_in_the_order_of_the_steps_of_a_run() -> None:
    """Within a step, too, no module imports itself through others: graphlib would raise."""
    root = Path(workbench.__file__).parents[1]
    paths = {path.relative_to(root).with_suffix("").parts: path for path in root.rglob("*.py")}
    modules = {parts[: -1 if parts[-1] == "__init__" else None]: parts for parts in paths}
    imports: dict[tuple[str, ...], set[tuple[str, ...]]] = {}
    for parts, path in paths.items():
        imported = imports[parts] = set()
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.ImportFrom):
                source = parts[: -node.level or None] if node.level else ()
                source += tuple((node.module or "").split(".")) if node.module else ()
                for name in node.names:  # a module, or a name in one
                    imported.add(modules.get((*source, name.name)) or modules.get(source, ()))
        imported -= {parts, ()}
        if parts[0] == "workbench" and len(parts) > 1:
            later = [other for other in imported if len(other) > 1 and step(other) > step(parts)]
            assert not later, f"{'/'.join(parts)} imports {later} of a later step"
    assert len([*TopologicalSorter(imports).static_order()]) >= len(paths)
