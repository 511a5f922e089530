"""Turns comments and descriptions into Markdown."""

import re
import textwrap


def escape(text: str) -> str:
    """Protects the characters outside of code that Markdown would take for markup."""
    return re.sub(r"(`[^`]*`)|[<*|\[]", lambda found: found[1] or f"&#{ord(found[0])};", text)


def cell(text: str) -> str:
    return escape(" ".join(text.split()))


def prose(text: str) -> str:
    """Keeps the paragraphs and lists of a comment. Indented lines outside of a list keep their layout."""
    parts = re.split(r"(?m)(^- .*\n(?:- .*\n|  .*\n)*|(?:^  .*\n)+)", re.sub(r"(?m)^ ", "", text) + "\n")
    return "\n\n".join(
        f"```text\n{textwrap.dedent(part)}```" if part.startswith("  ") else escape(part.strip())
        for part in parts if part.strip()
    )


def table(head: list[str], rows: list[list[str]]) -> str:
    lines = [head, ["---"] * len(head), *rows] if rows else []
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)
