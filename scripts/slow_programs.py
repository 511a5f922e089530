"""Prints the test programs that `cargo test` leaves out, each with its package: all, or those that may have a word in a test's name.

The sources tell that, so that no other program has to be built.
"""
import json
import re
import subprocess
import sys
from pathlib import Path

NAME = re.compile(r"\bmod (\w+)|#\[(?:tokio::)?test\b[^{]*?\bfn (\w+)")


def names(root: Path) -> str:
    """Returns the names of the modules and tests of a program."""
    files = root.parent.rglob("*.rs") if root.name == "main.rs" else [root]
    return " ".join(module or test for file in files for module, test in NAME.findall(file.read_text(encoding="utf-8")))


def main(word: str = "") -> None:
    metadata = json.loads(subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version", "1"]))
    for package in metadata["packages"]:
        for target in package["targets"]:
            is_slow = target["kind"] == ["test"] and not target["test"]
            if is_slow and all(part in names(Path(target["src_path"])) for part in word.split("::")):
                print(f"--package={package['name']} --test={target['name']}")


if __name__ == "__main__":
    main(*sys.argv[1:])
