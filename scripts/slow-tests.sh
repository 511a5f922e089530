#!/usr/bin/env bash
# Runs the test programs that `cargo test` leaves out, which have `test = false` in their Cargo.toml.
#
#     scripts/slow-tests.sh                   all tests, on the checked build
#     scripts/slow-tests.sh --simulated       only the simulations and the model of `core`
#     scripts/slow-tests.sh --real            all the others
#     scripts/slow-tests.sh WORD              those with the word in their names, on the debug build
#     scripts/slow-tests.sh --checked WORD    the same, on the checked build
#
# Simulations always use the checked build. Arguments after the word go to nextest.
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

is_checked=$(($# == 0))
packages=
case ${1:-} in
--simulated) packages='=anabranch-(sim|core) ' ;;&
--real) packages='=anabranch-(?!sim |core )' ;;&
--checked | --simulated | --real)
    is_checked=1
    shift
    ;;
esac
programs=$(python3 scripts/slow_programs.py "${1:-}" | { grep -P -- "$packages" || true; })

# Runs the programs that match a pattern of grep, with more options of nextest. Its code 4 says that no test has run.
has_run=0
failed=0
run() {
    local selected code=0
    read -ra selected < <(grep -P -- "$1" <<<"$programs" | xargs)
    shift
    [ ${#selected[@]} -gt 0 ] || return 0
    cargo nextest run --no-tests=fail "${selected[@]}" "$@" || code=$?
    [ $code = 4 ] || has_run=1
    [ $code = 4 ] || [ $code = 0 ] || failed=1
}

optimised=(--cargo-profile checked --features anabranch-sim/planted-bugs --package=anabranch-sim)
if [ $is_checked = 1 ]; then
    cargo checked
    # These programs only start the binary. They are large, and optimising them would take longer than their tests.
    ANABRANCH_TESTED=$PWD/target/checked/anabranch run '=anabranch-cli ' "$@"
    run '=anabranch-(?!cli )' "${optimised[@]}" "$@"
else
    run '=anabranch-(?!sim )' "$@"
    run '=anabranch-sim ' "${optimised[@]}" "$@"
fi
[ $has_run = 1 ] || { echo "no slow test has \`${1:-}\` in its name" >&2 && exit 1; }
exit $failed
