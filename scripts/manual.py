#!/usr/bin/env python3
"""Runs the code of the README, the tutorial and the guides, and compares what it prints with their `text` blocks.

    scripts/manual.py python PYTHON           an interpreter that has the client
    scripts/manual.py ts PROJECT TSC...       a directory that has the client in node_modules, and the compiler's command
    scripts/manual.py rust|go|java EXAMPLES   the directory of the built examples

Each run starts `$ANABRANCH dev --regions 3`, on the 300 ports from $MANUAL_PORT (26100).
"""

import difflib
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# Each guide maps to the example that holds its code in the compiled languages.
IN_ALL = {"docs/develop/appending.md": "appending", "docs/develop/reading-and-subscribing.md": "reading"}
GUIDES = {"docs/develop/handling-commands.md": "commands", **IN_ALL}
SCRIPTED = ["docs/develop/read-models.md", "docs/develop/timers.md", "docs/develop/testing.md", *GUIDES]
PAGES = {
    "python": ["README.md", "docs/start/tutorial.md", *SCRIPTED],
    "ts": SCRIPTED,
    "rust": [*GUIDES],
    "go": [*IN_ALL],
    "java": [*IN_ALL],
}
EXAMPLES = {
    "rust": "client/examples/{name}.rs",
    "go": "client/go/examples/{name}/main.go",
    "java": "client/java/examples/{Name}.java",
}
# The guides in Python and TypeScript must cope with these events: both forms of a decimal, and a forgotten payload.
HISTORY = """
append() { "${ANABRANCH:-anabranch}" append show-1 Sold "$@"; }
append --data '{"seat":"B1","price":49.50}'
append --data '{"seat":"B2","price":"49.50"}'
append --data '' --content-type '' --meta '$forgotten='
"""
PORT = int(os.environ.get("MANUAL_PORT", 26100))
DEFAULT_PORT = 7100
RUN_WITHIN = 120


def blocks(page: str, language: str) -> list[str]:
    found = re.findall(rf"(?ms)^```{language}\n(.*?)^```$", (ROOT / page).read_text())
    if not found:
        sys.exit(f"{page} has no {language} block")
    return found


def source(page: str, language: str) -> str:
    """Joins the blocks of a page, and moves the default addresses to the ports of this run."""
    code = "\n".join(blocks(page, language))
    return re.sub(r"(?<=127\.0\.0\.1:)7[123]\d\d", lambda port: str(int(port[0]) - DEFAULT_PORT + PORT), code)


def unindented(code: str) -> str:
    return "\n" + "".join(f"{line.strip()}\n" for line in code.splitlines())


def prepare(page: str, language: str, place: Path, compiler: list[str]) -> list[str | Path]:
    """Returns the command that runs the code of a page."""
    if language == "python":
        return [place, "-c", source(page, language)]
    if language == "ts":
        file = place / f"{Path(page).stem}.mts"
        file.write_text(source(page, language))
        subprocess.run([*compiler, "--strict", file.name], cwd=place, check=True)
        return ["node", file.with_suffix(".mjs")]
    example = EXAMPLES[language].format(name=GUIDES[page], Name=GUIDES[page].title())
    for block in blocks(page, language):
        if unindented(block) not in unindented((ROOT / example).read_text()):
            sys.exit(f"{example} lacks this block of {page}:\n{block}")
    return [place / GUIDES[page]]


@contextmanager
def regions() -> Iterator[str]:
    """Runs three regions, and yields the lines that a reader pastes into another terminal."""
    binary = os.environ.get("ANABRANCH", "anabranch")
    with tempfile.TemporaryDirectory() as data:
        command = [binary, "dev", "--regions=3", f"--port={PORT}", f"--data={data}"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as dev:
            try:
                exports = ""
                for line in dev.stdout or ():
                    if line.startswith("Ctrl-C"):
                        yield exports
                        return
                    if line.lstrip().startswith("export "):
                        exports += line
                sys.exit("anabranch dev did not start")
            finally:
                dev.kill()


def check(page: str, language: str, command: list[str | Path], exports: str) -> None:
    started = time.monotonic()
    shell: list[str | Path] = ["sh", "-c", f'{exports}exec "$@"', "sh", *command]
    with tempfile.TemporaryDirectory() as folder:
        done = subprocess.run(shell, cwd=folder, stdout=subprocess.PIPE, text=True, timeout=RUN_WITHIN)
    shown = "".join(blocks(page, "text"))
    if done.returncode != 0 or done.stdout != shown:
        lines = difflib.unified_diff(shown.splitlines(), done.stdout.splitlines(), "shown", "printed", lineterm="")
        sys.exit("\n".join([f"FAILED {page} in {language}, with exit code {done.returncode}", *lines]))
    print(f"ok  {page} in {language} ({time.monotonic() - started:.1f} s)", flush=True)


def main() -> None:
    if len(sys.argv) < 3 or sys.argv[1] not in PAGES:
        sys.exit(__doc__)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    language, place, *compiler = sys.argv[1:]
    commands = {page: prepare(page, language, Path(place).absolute(), compiler) for page in PAGES[language]}
    with regions() as exports:
        if language not in EXAMPLES:
            subprocess.run(["sh", "-ec", exports + HISTORY], stdout=subprocess.DEVNULL, check=True, timeout=RUN_WITHIN)
        for page, command in commands.items():
            check(page, language, command, exports)


if __name__ == "__main__":
    main()
