#!/usr/bin/env bash
# Fails if a documented command, or a test of one crate, needs more than the debug, the checked and the release build.
# Packages have a build of their own. Clippy and rustdoc compile no code. Needs Python 3.
set -euo pipefail
cd "$(dirname "$0")/.."

{
    grep -ohP '(CARGO_\w+=\S+ )*cargo (build|run|test|checked)\b.*?(?= -- | --\W| --$| &&| *[`#;{]|$)' \
        README.md CONTRIBUTING.md benches/*.md justfile docs/contribute/*.md |
        grep -vE -e '--profile dist' | sed 's/cargo run/cargo build/'
    cargo tree --workspace --depth 0 --prefix none | awk '/^anabranch/ { print "cargo test -p " $1 }'
} | sort -u | python3 scripts/unit_graphs.py
