#!/usr/bin/env python3
"""Prints the licences and notices of the crates in the binary, and of the C code that they bundle.

Usage: notices.py TARGET_TRIPLE
"""

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
NOTICE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
# Zstandard may be used under its LICENSE (BSD) or its COPYING (GPL).
NOT_CHOSEN = "zstd/COPYING"

Crate = dict[str, Any]


def crates_of_binary(target: str) -> list[Crate]:
    command = ["cargo", "metadata", "--locked", "--format-version", "1", "--filter-platform", target]
    metadata = json.loads(subprocess.check_output(command, cwd=ROOT))
    uses = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
    waiting = [crate["id"] for crate in metadata["packages"] if crate["name"] == "anabranch-cli"]
    found = set()
    while waiting:
        if (one := waiting.pop()) not in found:
            found.add(one)
            waiting += [used["pkg"] for used in uses[one] if any(way["kind"] is None for way in used["dep_kinds"])]
    return [crate for crate in metadata["packages"] if crate["id"] in found and crate["source"]]


def texts_of(crate: Crate) -> list[str]:
    files = sorted(file for file in Path(crate["manifest_path"]).parent.rglob("*") if NOTICE.match(file.name))
    return [file.read_text("utf-8", "replace") for file in files if file.is_file() and not file.match(NOT_CHOSEN)]


def missing_texts(crate: Crate, crates: list[Crate]) -> list[str]:
    """Returns the licence of a crate that was published without one: from its repository, or the standard text."""
    for other in crates:
        if all(crate[key] and crate[key] == other[key] for key in ["repository", "license"]) and (texts := texts_of(other)):
            return texts
    if "Apache-2.0" not in re.split(" OR |/", crate["license"] or ""):
        sys.exit(f"{crate['name']} has no text of its licence, {crate['license']}")
    return [(ROOT / "LICENSE").read_text("utf-8").partition("APPENDIX")[0]]


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    crates = crates_of_binary(sys.argv[1])
    users = defaultdict(set)
    for crate in crates:
        name, version = crate["name"], crate["version"]
        for text in texts_of(crate) or missing_texts(crate, crates):
            users[text.strip()].add(f"{name} {version} ({crate['license']}), https://crates.io/crates/{name}/{version}")
    print("Anabranch is built with the software below. Each text applies to the crates above it.")
    for text, names in users.items():
        print("", "=" * 80, *sorted(names), "-" * 80, text, sep="\n")


if __name__ == "__main__":
    main()
