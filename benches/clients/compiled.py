#!/usr/bin/env python3
"""Measures 64 concurrent appends of the Java and Go clients beside the Rust client, and prints a table in Markdown.

It needs the release builds of `anabranch` and `anabranch-bench`, or the paths of others in $ANABRANCH and
$ANABRANCH_BENCH, and what scripts/java.sh and scripts/go.sh need.
"""
import os
import re
import subprocess
import tempfile
from pathlib import Path
from statistics import median

from run import CHECKOUT, leader

BENCH = os.environ.get("ANABRANCH_BENCH", str(CHECKOUT / "target/release/anabranch-bench"))
LANGUAGES = ["Rust", "Go", "Java"]
ROUNDS = 3
SECONDS = "4"


def rate(language: str) -> float:
    """Returns the events per second of one client, at a new node."""
    with tempfile.TemporaryDirectory() as folder, leader(Path(folder), 1) as port:
        endpoint = f"http://127.0.0.1:{port}"
        if language != "Rust":
            return float(subprocess.check_output([CHECKOUT / f"target/{language.lower()}/bench", endpoint, SECONDS]))
        load = [BENCH, "load", "--batch", "1", "--seconds", SECONDS, "--endpoint", endpoint]
        return float(re.findall(r"(?m)^append +(\d+)", subprocess.check_output(load, text=True))[0])


def main() -> None:
    for script in ["go.sh", "java.sh"]:
        subprocess.run([CHECKOUT / "scripts" / script, "build"], check=True)
    rounds = [{language: rate(language) for language in LANGUAGES} for _ in range(ROUNDS)]
    print("| client | events/s | ÷ Rust (range) |\n|---|---|---|")
    for language in LANGUAGES:
        rates = [each[language] for each in rounds]
        ratios = [each[language] / each["Rust"] for each in rounds]
        print(f"| {language} | {median(rates):,.0f} | {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}) |")


main()
