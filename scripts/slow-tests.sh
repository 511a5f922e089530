#!/usr/bin/env bash
# Runs the test programs that `cargo test` leaves out, which have `test = false` in their Cargo.toml. Their clusters run
# on the checked build. The arguments go to nextest, such as a part of a test's name.
#
# Needs Python 3. If nextest is missing, micromamba or cargo installs it under target/tools.
set -euo pipefail
cd "$(dirname "$0")/.."

nextest=0.9.132
tools=$PWD/target/tools/nextest-$nextest
PATH=$tools/bin:$PATH
if ! command -v cargo-nextest >/dev/null; then
    if command -v micromamba >/dev/null; then
        micromamba create --quiet --yes --prefix "$tools" --channel conda-forge "cargo-nextest=$nextest"
    else
        cargo install --locked --root "$tools" "cargo-nextest@$nextest"
    fi
fi

# Each line selects one program.
programs=$(cargo metadata --no-deps --format-version 1 | python3 -c '
import json, sys
for package in json.load(sys.stdin)["packages"]:
    for target in package["targets"]:
        if target["kind"] == ["test"] and not target["test"]:
            print("--package=" + package["name"], "--test=" + target["name"])')
mapfile -t of_binary < <(grep -F '=anabranch-cli ' <<<"$programs" | xargs -n 1)
mapfile -t in_process < <(grep -vF '=anabranch-cli ' <<<"$programs" | xargs -n 1)

cargo checked
failed=0
run=(cargo nextest run --no-tests=pass "$@")
# These programs only start the binary. They are large, and optimising them would take longer than their tests.
ANABRANCH_TESTED=$PWD/target/checked/anabranch "${run[@]}" "${of_binary[@]}" || failed=1
"${run[@]}" --cargo-profile checked --features anabranch-sim/planted-bugs "${in_process[@]}" || failed=1
exit $failed
