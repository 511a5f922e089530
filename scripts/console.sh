#!/usr/bin/env bash
# Opens the pages of the console in Chromium, against three regions whose links are cut and healed.
#
# Needs node and npm, and target/release/anabranch (`cargo build --release`) or the path of another binary in
# $ANABRANCH. Installs Chromium if it is missing, and removes it again. With a folder in $PICTURES, it leaves
# screenshots there.
set -euo pipefail
cd "$(dirname "$0")/.."

work=$(mktemp -d)
installed=
finish() {
    rm -rf "$work"
    if [ -n "$installed" ]; then apt-get purge -qq --auto-remove chromium >/dev/null 2>&1 || true; fi
}
trap finish EXIT

if ! command -v chromium >/dev/null; then
    installed=yes
    { apt-get update -qq && apt-get install -qq --no-install-recommends chromium; } >"$work/apt" 2>&1 ||
        { cat "$work/apt" >&2; exit 1; }
fi
npm install --silent --no-fund --no-audit --prefix "$work" playwright-core@1.66 >"$work/npm" 2>&1 ||
    { cat "$work/npm" >&2; exit 1; }
NODE_PATH="$work/node_modules" ANABRANCH="${ANABRANCH:-target/release/anabranch}" \
    node scripts/console.cjs "$work"
