#!/usr/bin/env python3
"""Prints the version of the workspace. Fails if a package, the chart or a page names another one."""
import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
NUMBER = r"(\d+\.\d+\.\d+)"
NPM = r'"name": "anabranch",\s+"version": "'
# The text before each version, by file.
PLACES = {
    "Cargo.toml": r'^(?:anabranch-.*)?version = "=?',
    "Cargo.lock": r'^name = "anabranch-.*\nversion = "',
    "CHANGELOG.md": r"\A# .*\n[^#]*## ",
    "package.json": NPM,
    "client/typescript/package.json": NPM,
    "client/typescript/package-lock.json": NPM,
    "client/python/pyproject.toml": r'^version = "',
    "client/java/pom.xml": r"<artifactId>anabranch-client</artifactId>\s+<version>",
    "deploy/helm/anabranch/Chart.yaml": r"^(?:version|appVersion): ",
    "docs/start/installing.md": r'anabranch[a-z-]*(?:-| = ")',
    "docs/reference/java-client.md": r"anabranch-client(?:-|</artifactId>\s+<version>)",
    "docs/deploy/kubernetes.md": r"/anabranch:",
}


def read(file: str) -> str:
    return (ROOT / file).read_text(encoding="utf-8")


def versions(file: str) -> list[str]:
    return re.findall(PLACES[file] + NUMBER, read(file), re.MULTILINE) or ["no version"]


def differences(version: str) -> Iterator[str]:
    for file in PLACES:
        for other in sorted(set(versions(file)) - {version}):
            yield f"{file} names {other}, but the workspace has {version}"
    outer = json.loads(read("package.json"))
    inner = json.loads(read("client/typescript/package.json"))
    for key in ("dependencies", "engines"):
        if outer[key] != inner[key]:
            yield f"package.json and client/typescript/package.json have different {key}"


if __name__ == "__main__":
    version = versions("Cargo.toml")[0]
    if found := list(differences(version)):
        sys.exit("\n".join(found))
    print(version)
