"""Writes the sources of the site to a directory: pages.py DIRECTORY. scripts/site.sh runs it.

Pages: the README, and all that its links lead to, each at its path in the repository. A linked source file becomes a
page that shows it. A linked directory becomes its README.md, or else a list of its files.

References: the pages of the .proto files and of the OpenAPI file are generated from them. A link to a client's heading
in docs/reference/api-references.md leads to that client's reference, if clients.sh has written it.

Navigation: the table under "Documentation" in the README, with a section for each row. A README.md in docs/ brings
the pages beside it to which it links. A page that is linked only in the text around that table has no entry,
and neither have the pages for contributors.

Tabs: a block of Python, then perhaps its output as `text`, then a <details> with blocks of other languages. Each
language becomes a tab, and the output follows the tabs. In the <details>, "In Rust, ..." may stand for a block.
"""

import json
import os
import re
import shutil
import sys
import textwrap
from collections import defaultdict
from pathlib import Path

import openapi
import protos

ROOT = Path(__file__).resolve().parents[2]
HOME = Path("README.md")
PROTOS = Path("proto/anabranch/v1")
OPENAPI = Path("server/http/openapi.yaml")
API_REFERENCES = Path("docs/reference/api-references.md")
CLIENTS = {
    "#python": Path("api/python/anabranch.html"),
    "#typescript": Path("api/typescript/index.html"),
    "#rust": Path("api/rust/anabranch_client/index.html"),
    "#java": Path("api/java/anabranch/client/package-summary.html"),
    "#go": Path("api/go.md"),
}
NOT_FOR_USERS = "contribute"
IMAGES = (".png", ".svg", ".jpg")
LANGUAGES = {"python": "Python", "ts": "TypeScript", "js": "JavaScript", "rust": "Rust", "java": "Java", "go": "Go"}

CODE = r"(?ms:^ *```.*?^ *```)|`[^`\n]*`"
# Code is matched first, so that nothing in it is taken for a link.
CODE_OR_LINK = re.compile(rf"{CODE}|\]\((?![a-z]+:)(?P<path>[^)\s#]+)(?P<anchor>#[^)\s]*)?\)")
BODY = r"\n(?:(?!```).*\n)*```\n"
VARIANT = rf"```({'|'.join(LANGUAGES)}){BODY}|In ({'|'.join(LANGUAGES.values())})\b(?:.+\n)+"
TABS = re.compile(
    rf"(?m)^(?P<first>```python{BODY})\n(?P<output>```text{BODY}\n)?"
    rf"<details><summary>.*</summary>\n\n(?P<others>(?:(?:{VARIANT})\n)+)</details>\n"
)
NUMBERED_ITEM = re.compile(r"(?m)^\d\. .*\n(?:   .*\n|\n)*")

Entry = str | dict[str, "str | list[Entry]"]


def resolve(page: Path, link: str) -> Path:
    """Returns the path in the repository to which a link leads."""
    target = Path(os.path.normpath(page.parent / link))
    if not (ROOT / target).exists() or not (ROOT / target).resolve().is_relative_to(ROOT):
        sys.exit(f"{page}: {link} is not in the repository")
    return target / HOME if (ROOT / target / HOME).exists() else target


def links(page: Path) -> list[Path]:
    return [resolve(page, found["path"]) for found in CODE_OR_LINK.finditer((ROOT / page).read_text()) if found["path"]]


def in_site(path: Path) -> Path:
    """Returns the name that a file or a directory has among the sources of the site."""
    return path if path.suffix in (".md", *IMAGES) else Path(f"{path}.md")


def tabs(found: re.Match[str]) -> str:
    variants: dict[str, str] = defaultdict(str)
    for part in re.finditer(VARIANT, found["first"] + found["others"]):
        variants[part[2] or LANGUAGES[part[1]]] += textwrap.indent(part[0], "    ") + "\n"
    return "".join(f'=== "{language}"\n\n{text}' for language, text in variants.items()) + (found["output"] or "")


def as_on_github(text: str) -> str:
    """Rewrites what Zensical would show in another way than GitHub."""
    # A block belongs to an item only if it is indented by four spaces. Otherwise, the next item would be number 1.
    text = NUMBERED_ITEM.sub(lambda item: item[0].replace("\n   ", "\n    "), text)
    # In a table, code needs no backslash before a bar.
    text = re.sub(r"(?m)^\|.*", lambda row: re.sub(r"`[^`]*`", lambda code: code[0].replace("\\|", "|"), row[0]), text)
    # A star before a quote, as in 'orders-*', starts no emphasis.
    text = re.sub(rf"{CODE}|(\*')", lambda found: "\\*'" if found[1] else found[0], text)
    return text.replace("<details>", "<details markdown>")


def manual_page(page: Path, folder: Path) -> str:
    def relink(found: re.Match[str]) -> str:
        if not found["path"]:
            return found[0]
        target, anchor = in_site(resolve(page, found["path"])), found["anchor"] or ""
        if target == API_REFERENCES and anchor in CLIENTS and (folder / CLIENTS[anchor]).exists():
            target, anchor = CLIENTS[anchor], ""
        return f"]({os.path.relpath(target, page.parent)}{anchor})"

    text = CODE_OR_LINK.sub(relink, (ROOT / page).read_text())
    return as_on_github(TABS.sub(tabs, text))


def source_page(path: Path) -> str:
    source = ROOT / path
    if source.is_dir():
        names = sorted(each.name + "/" * each.is_dir() for each in source.glob("[!._]*"))
        body = f"The directory `{path}` of the repository holds:\n\n" + "".join(f"- `{name}`\n" for name in names)
    else:
        code = f"``````{path.suffix[1:] or 'text'}\n{source.read_text().rstrip()}\n``````\n"
        body = f"The file `{path}` of the repository:\n\n{code}"
    return f"---\ntitle: {path.name}\nsearch:\n  exclude: true\n---\n\n# {path.name}\n\n{body}"


def write_pages(folder: Path) -> None:
    waiting = {HOME, *(file.relative_to(ROOT) for file in (ROOT / PROTOS).glob("*.proto"))}
    written = set()
    while waiting:
        path = waiting.pop()
        written.add(path)
        copy = folder / in_site(path)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if path.suffix == ".md":
            copy.write_text(manual_page(path, folder))
            waiting |= set(links(path)) - written
        elif path.suffix in IMAGES:
            shutil.copyfile(ROOT / path, copy)
        elif path.parent == PROTOS or path == OPENAPI:
            copy.write_text(openapi.page(ROOT / path) if path == OPENAPI else protos.page(path.name))
            shutil.copyfile(ROOT / path, folder / path)
        else:
            copy.write_text(source_page(path))


def navigation() -> list[Entry]:
    sections: list[Entry] = [{"Overview": str(HOME)}]
    missing = {page.relative_to(ROOT) for page in (ROOT / "docs").rglob("*.md")}
    table = (ROOT / HOME).read_text().partition("\n## Documentation\n")[2].partition("\n## ")[0]
    for section, row in re.findall(r"(?m)^\| (.+?) \| (.*\]\(.*) \|$", table):
        entries: list[Entry] = []
        for title, link in re.findall(r"\[(.+?)\]\((.+?)\)", row):
            page = resolve(HOME, link)
            is_index = page.name == HOME.name and page.is_relative_to("docs")
            beside = sorted({each for each in links(page) if each.parent == page.parent}) if is_index else []
            entries.append({title: [str(each) for each in (page, *beside)] if beside else str(in_site(page))})
            missing -= {page, *beside}
        if section != NOT_FOR_USERS:
            sections.append({section[0].upper() + section[1:]: entries})
    missing -= {resolve(HOME, link) for link in re.findall(r"\]\((docs/[^)#]+)", re.sub(r"(?m)^\|.*", "", table))}
    if missing:
        advice = "is not in the navigation: link it in the README's table, or in the README.md beside it"
        sys.exit("\n".join(f"{page} {advice}" for page in sorted(missing)))
    return sections


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    folder = Path(sys.argv[1])
    settings = Path(__file__).with_name("zensical.yml").read_text()
    (folder / "zensical.yml").write_text(f"{settings}\nnav: {json.dumps(navigation())}\n")
    write_pages(folder / "pages")


if __name__ == "__main__":
    main()
