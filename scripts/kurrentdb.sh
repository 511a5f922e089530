#!/usr/bin/env bash
# Installs KurrentDB's clients for Python, Node and Rust into a temporary folder, and runs them against three regions
# with TLS and a password (docs/migrate/kurrentdb.md). The nodes use the ports 21200 to 21227.
# `--without-rust` saves the five CPU minutes that its client takes to build.
#
# Needs Python 3 with pip, Node.js with npm, and target/checked/anabranch or the path of another binary in $ANABRANCH.
set -euo pipefail
cd "$(dirname "$0")/.."

checks=$PWD/jepsen/clients/kurrentdb
ANABRANCH=$(realpath "${ANABRANCH:-target/checked/anabranch}")
export ANABRANCH
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp -r "$checks/rust" "$checks"/*.mjs "$work"
cd "$work"

python3 -m venv --without-pip venv
PIP_COMPILE=0 python3 -m pip --python venv install --quiet --disable-pip-version-check \
    kurrentdbclient==1.3.5 eventsourcing-kurrentdb==1.2.2 'eventsourcing[crypto]==9.5.6'

echo '{}' >package.json
npm install --silent --no-fund --no-audit @kurrent/kurrentdb-client@1.3.1 kurrentdb-1.1@npm:@kurrent/kurrentdb-client@1.1.0

export PYTHONDONTWRITEBYTECODE=1 GRPC_VERBOSITY=NONE
if [ "${1:-}" = --without-rust ]; then
    venv/bin/python -u "$checks/check.py"
    exit
fi

# The published crate has its tests. They take a client, so our own main function can run them.
unset CARGO_TARGET_DIR
crate=$(cargo metadata --quiet --locked --format-version 1 --filter-platform host-tuple --manifest-path rust/Cargo.toml |
    python3 -c 'import json, sys; print(*(one["manifest_path"] for one in json.load(sys.stdin)["packages"] if one["name"] == "kurrentdb"))')
cp "${crate%/*}"/tests/{common.rs,api/streams.rs,api/persistent_subscriptions.rs} rust/src/
cargo build --quiet --locked --manifest-path rust/Cargo.toml

venv/bin/python -u "$checks/check.py" rust/target/debug/kurrentdb-suite
