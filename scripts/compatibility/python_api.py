"""Records the Python client without the bodies of its functions, or prints what griffe finds broken since.

    python_api.py record|check SOURCES RECORDING
"""
import ast
import sys
from pathlib import Path

import griffe


def record(sources: Path, recording: Path) -> None:
    (recording / "anabranch").mkdir(parents=True)
    package = sources / "anabranch"
    imports = ast.parse((package / "__init__.py").read_text()).body
    public = {"__init__", *(each.module for each in imports if isinstance(each, ast.ImportFrom))}
    for file in package.glob("*.py"):
        if file.stem in public:
            module = ast.parse(file.read_text())
            for node in ast.walk(module):
                # A constructor names the attributes.
                if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name != "__init__":
                    node.body = [ast.Pass()]
            (recording / "anabranch" / file.name).write_text(ast.unparse(module) + "\n")


def check(sources: Path, recording: Path) -> None:
    old, new = (griffe.load("anabranch", search_paths=[at], allow_inspection=False) for at in (recording, sources))
    for found in griffe.find_breaking_changes(old, new):
        parameters = (each for each in (found.new_value, found.old_value) if isinstance(each, griffe.Parameter))
        print(f"Python: {found.obj.path}: {found.kind.value}", *(f"({each.name}={each.default})" for each in parameters))


if __name__ == "__main__":
    {"record": record, "check": check}[sys.argv[1]](Path(sys.argv[2]), Path(sys.argv[3]))
