#!/usr/bin/env bash
# Opens the pages of the console in Chromium, against three regions whose links are cut and healed.
# Also checks the HTTP API: in Chromium, with curl, and with schemathesis. For a longer search, set
# EXAMPLES=200 PHASES=examples,coverage,fuzzing. Then runs examples/box-office, on the ports 26099 to 26399.
#
# Needs node, npm, Python 3 with pip, and target/checked/anabranch or the path of another binary in
# $ANABRANCH. Installs Chromium and curl if they are missing, and removes Chromium again. With a folder in $PICTURES, it leaves
# screenshots there.
set -euo pipefail
cd "$(dirname "$0")/.."

work=$(mktemp -d)
installed=
finish() {
    wait
    rm -rf "$work"
    if [ -n "$installed" ]; then apt-get purge -qq --auto-remove chromium >/dev/null 2>&1 || true; fi
}
trap finish EXIT

python3 -m venv --without-pip "$work/venv"
# A build writes beside its sources, so it gets a copy.
tar -c --exclude=src/anabranch/v1 proto client/python | tar -x -C "$work"
PIP_COMPILE=0 python3 -m pip --python "$work/venv" install --quiet --disable-pip-version-check schemathesis==4.32.5 \
    "$work/client/python[typed]" fastapi==0.170.10 uvicorn==0.58.0 standardwebhooks==1.4.2 &
pip=$!
if ! command -v chromium >/dev/null || ! command -v curl >/dev/null; then
    command -v chromium >/dev/null || installed=yes
    { apt-get update -qq && apt-get install -qq --no-install-recommends chromium curl; } >"$work/apt" 2>&1 ||
        { cat "$work/apt" >&2; exit 1; }
fi
npm install --silent --no-fund --no-audit --prefix "$work" playwright-core@1.66 >"$work/npm" 2>&1 ||
    { cat "$work/npm" >&2; exit 1; }
wait "$pip"
export NODE_PATH="$work/node_modules" ANABRANCH="${ANABRANCH:-target/checked/anabranch}"
node scripts/console.cjs "$work"
PATH="$work/venv/bin:$PATH" PYTHONDONTWRITEBYTECODE=1 node examples/box-office/check/buyers.cjs "$work"
