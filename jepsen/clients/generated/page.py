#!/usr/bin/env python3
"""Checks that each code block of the guide is a part of a file that scripts/generated.sh runs."""
import re
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
PAGE = "docs/develop/other-languages.md"
SOURCES = {
    "go": list(HERE.glob("*/*.go")),
    "java": list(HERE.glob("*/*.java")),
    "json": [ROOT / "proto/service-config.json"],
    "sh": [ROOT / "scripts/generated.sh"],
}


def unindented(code: str) -> str:
    return "\n" + "".join(f"{line.strip()}\n" for line in code.splitlines())


def main() -> None:
    blocks = re.findall(r"(?ms)^```(\w*)\n(.*?)^```$", (ROOT / PAGE).read_text())
    if not blocks:
        sys.exit(f"{PAGE} has no code")
    for language, code in blocks:
        if not any(unindented(code) in unindented(file.read_text()) for file in SOURCES.get(language, [])):
            sys.exit(f"{PAGE}: no tested file has these lines:\n{code}")


if __name__ == "__main__":
    main()
