#!/usr/bin/env bash
# Runs a test program for `cargo test`, with a time limit, and lets it print the time of each test.
#
#     CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_RUNNER=$PWD/scripts/test-runner.sh cargo test
#
# Rust's test harness has no limit of its own. It does name each test that has run for a minute.
set -euo pipefail

# Examples in the documentation and criterion's benches do not use that harness. The option for times is unstable.
if [[ $1 == */deps/* && $CARGO_PKG_NAME != anabranch-bench ]]; then
    set -- env RUSTC_BOOTSTRAP=1 "$@" -Zunstable-options --report-time
fi
exec timeout --verbose --foreground --kill-after=10 300 "$@"
