"""Limits the checks of the clients to the names that a release's manual shows.

    shown.py record CHECKOUT    prints the names in the manual's code blocks, code spans and example programs
    shown.py check NAMES        copies those breaks from the standard input that concern one of these names
"""
import re
import subprocess
import sys
from pathlib import Path

MANUAL = ["README.md", "client/*README.md", "docs/*.md", "examples", "client/*examples/*"]
# The page on upgrades names what is gone.
NOT_FOR_PROGRAMS = [":!docs/adr", ":!docs/contribute", ":!docs/deploy/upgrading*"]
PROGRAMS = (".py", ".rs", ".ts", ".mts", ".mjs")


def record(checkout: Path) -> None:
    code: list[str] = []
    for name in subprocess.check_output(["git", "ls-files", *MANUAL, *NOT_FOR_PROGRAMS], cwd=checkout, text=True).splitlines():
        if name.endswith(PROGRAMS):
            code.append((checkout / name).read_text())
        elif name.endswith(".md"):
            code += re.findall(r"(?ms)^ *```.*?^ *```|`[^`\n]+`", (checkout / name).read_text())
    print(*sorted(set(re.findall(r"\b[A-Za-z_]\w*", "\n".join(code), re.ASCII))), sep="\n")


def names(line: str) -> list[str]:
    """Returns the names by which a program meets a break. There are none if the break always counts."""
    if found := re.match(r"(?:Python|TypeScript): ([\w.]+):", line):
        return [name for name in found[1].split(".") if not name.startswith("__")][-1:]
    if found := re.fullmatch(r"Rust: (?:\w+::)*(\w+)(?:: (.*))?", line):
        item, promise = found[1], found[2] or ""
        if "pub trait" not in promise and (member := re.search(r"\b(?:fn|const) (\w+)", promise)):
            return [member[1]]
        if promise.startswith("impl"):
            return [item]
        # A program can use fields and variants without naming their type.
        return [item, *re.findall(r"(\w+): ", promise), *re.findall(r"(?:^|[{,] )([A-Z]\w*)", promise)]
    return []


def check(manual: Path) -> None:
    shown = set(manual.read_text().split())
    breaks = sys.stdin.read().splitlines()
    for line in breaks:
        # One line stands for all promises of a Rust item that is gone.
        owner = re.match(r"(Rust: \S+): ", line)
        if not (owner and owner[1] in breaks) and (not names(line) or shown.intersection(names(line))):
            print(line)


if __name__ == "__main__":
    {"record": record, "check": check}[sys.argv[1]](Path(sys.argv[2]))
