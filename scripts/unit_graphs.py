"""Reads cargo commands, one on each line. Fails if one compiles a library again that a shared build has.

Cargo prints the units of a command without compiling them. Two units are the same if their package, target, profile,
features and dependencies are.
"""
import json
import shlex
import subprocess
import sys
from functools import cache

BUILDS = ["cargo test --workspace", "cargo checked", "cargo build --release"]


def libraries(command: str) -> dict[int, str]:
    """Returns the name of each library and binary that a command needs, by a hash of the unit."""
    # The option is unstable. Nothing is compiled with this variable.
    asked = ["env", "RUSTC_BOOTSTRAP=1", *shlex.split(command), "--locked", "-Zunstable-options", "--unit-graph"]
    units = json.loads(subprocess.check_output(asked))["units"]

    @cache
    def identity(index: int) -> int:
        unit = units[index]
        # The profiles `dev` and `test` differ only in their names.
        own = [unit["pkg_id"], unit["target"], unit["profile"] | {"name": ""}, unit["mode"], unit["features"]]
        return hash((json.dumps(own), frozenset(identity(one["index"]) for one in unit["dependencies"])))

    return {
        identity(index): unit["target"]["name"]
        for index, unit in enumerate(units)
        if unit["mode"] == "build" and unit["target"]["kind"] in (["lib"], ["proc-macro"], ["bin"])
    }


def main(commands: list[str]) -> int:
    builds = [libraries(command) for command in BUILDS]
    failed = 0
    for command in commands:
        needed = libraries(command)
        build = max(builds, key=lambda build: len(needed.keys() & build.keys()))
        # A library that only tests use is new to the optimised build, and is not compiled again.
        again = sorted({name for unit, name in needed.items() if unit not in build and name in build.values()})
        if again:
            failed += 1
            print(f"FAILED: `{command}` compiles these again: {' '.join(again)}")
    if failed:
        print("Use the flags of `cargo checked`, or add the library whose features differ to server/features/Cargo.toml.")
    else:
        print(f"ok: {len(commands)} commands share the debug, the checked and the release build")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.stdin.read().splitlines()))
