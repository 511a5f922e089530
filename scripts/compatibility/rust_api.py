"""Prints the API of the newest Rust client in cargo's folder `deps`, one promise a line.

rustdoc documents a crate that only re-exports the built library. That compiles nothing, and includes the types that
the client takes from other crates. `wire` is left to the check of the .proto files.
"""
import html
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

UNSTABLE_TRAITS = re.compile(r"!|\b(Freeze|StructuralPartialEq|UnsafeUnpin|TrivialClone|(Ref)?UnwindSafe|Unpin) for")


def plain(markup: str) -> str:
    markup = re.sub(r'<summary.*?</summary>|<a href="#" class="tooltip".*?</a>', "", markup)
    text = html.unescape(re.sub(r"<[^>]*>", "", markup.replace("<div", " <div")))
    text = " ".join(re.sub(r"// .*", "", text).split())
    return re.sub(r",? \)", ")", text.replace("( ", "("))


def signature(text: str) -> str:
    """Leaves out the names of parameters, which no caller sees."""
    return re.sub(r"\b[a-z_][a-z_0-9]*: ", "", text).removeprefix("pub ")


def promises(page: str) -> Iterator[str]:
    page = page.split('<h2 id="blanket-implementations"')[0]
    for markup in re.findall(r'<pre class="rust item-decl">(.*?)</pre>', page, re.S):
        item = plain(markup)
        if "private field" in item or item.startswith("#[non_exhaustive]"):
            yield re.split(r" \{|\(", item)[0]
            yield from map(plain, re.findall(r'id="structfield\..*?<code>(.*?)</code>', page))
            yield from map(plain, re.findall(r'id="variant\.[^."]*".*?<h3 class="code-header">(.*?)</h3>', page))
        elif item.startswith("pub trait"):
            # Programs implement all required methods. A new one with a body breaks none of them.
            provided = r"fn [^;{}]*\{ \.\.\. \} "
            yield re.sub(provided, "", item)
            yield from map(str.strip, re.findall(provided, item))
        else:
            # Programs may name all fields or variants, so one more is a break too.
            yield signature(item) if item.startswith("pub fn") else item
    block = ""
    for markup in re.findall(r'<h[34] class="code-header">(.*?)</h[34]>', page, re.S):
        header = plain(markup)
        if header.startswith("impl"):
            block = header
            if " for " in header and not UNSTABLE_TRAITS.search(header):
                yield header
        elif header.startswith(("pub ", "type ")):
            yield (f"{block}: " if "<" in block else "") + signature(header)


def main(deps: Path) -> None:
    library = max(deps.glob("libanabranch_client-*.rlib"), key=lambda file: file.stat().st_mtime)
    with TemporaryDirectory() as work:
        source = Path(work, "api.rs")
        source.write_text("#[doc(inline)] pub use client::*;")
        flags = ["--edition=2024", "--cap-lints=allow", f"--extern=client={library}", f"-Ldependency={deps}"]
        subprocess.run(["rustdoc", *flags, "-o", work, source], check=True)
        for page in sorted(Path(work, "api").rglob("*.*.html")):
            *modules, file = page.relative_to(Path(work, "api")).parts
            name = "::".join([*modules, file.split(".")[1]])
            if not name.startswith("wire::"):
                print(name)
                for promise in sorted(set(promises(page.read_text()))):
                    print(f"{name}: {promise}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
