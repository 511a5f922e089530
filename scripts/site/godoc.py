"""Turns the output of `go doc -all` into a page, with a heading for each section, type and function."""

import re
import sys

DECLARATION = r"(?:func (?:\(\w+ \*?(?P<owner>\w+)[^)]*\) )?(?P<function>\w+)|type (?P<type>\w+))"


def main() -> None:
    print("# Go API reference\n")
    for part in re.split(r"(?m)^(?=func |type |[A-Z]+$)", sys.stdin.read()):
        if found := re.match(r"[A-Z]+$", part, re.M):
            print(f"## {found[0].capitalize()}\n")
            part = part[found.end():]
        elif found := re.match(DECLARATION, part):
            name = found["type"] or found["function"]
            print(f"#### {found['owner']}.{name}\n" if found["owner"] else f"### {name}\n")
        # Declarations begin at the margin. Their comments follow, indented by four spaces.
        for nth, text in enumerate(re.split(r"(?m)((?:^    .*\n\n?)+)", part)):
            if nth % 2:
                print(re.sub(r"(?m)^    ", "", text).replace("<", "&lt;").replace("[", "&#91;"))
            elif text.strip():
                language = "text" if text.startswith("package ") else "go"
                print(f"```{language}\n{text.strip()}\n```\n")


if __name__ == "__main__":
    main()
