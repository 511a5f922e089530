#!/usr/bin/env bash
# Fails if a documented command, or a test of one crate, needs more than the debug build and the checked build.
# Benchmarks and packages have builds of their own. Clippy and rustdoc compile no code. Needs Python 3.
set -euo pipefail
cd "$(dirname "$0")/.."

{
    grep -ohP '(CARGO_\w+=\S+ )*cargo (build|run|test|checked)\b.*?(?= -- | &&| *[`#;{]|$)' \
        README.md CONTRIBUTING.md justfile docs/contribute/*.md |
        grep -vE 'anabranch-bench|--profile dist' | sed 's/cargo run/cargo build/'
    cargo tree --workspace --depth 0 --prefix none | awk '/^anabranch/ { print "cargo test -p " $1 }'
} | sort -u | python3 scripts/unit_graphs.py
