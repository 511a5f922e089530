#!/usr/bin/env bash
# Lints and tests the clients for Java and Go: their unit tests, the conformance suite, and their code in the guides.
# The nodes use the ports 23100 to 23399 and 23500 to 23799, and free ones from 29000 to 32599.
#
# Needs what scripts/java.sh and scripts/go.sh need, and target/checked/anabranch or another binary in $ANABRANCH.
set -euo pipefail
cd "$(dirname "$0")/.."

ANABRANCH=$(realpath "${ANABRANCH:-target/checked/anabranch}")
export ANABRANCH
# These stay with the generated stubs, or need no test in a typed language.
without=conflicts,deletion,dev-store,forgetting,homes,residency,retention,transactions,wrong-arguments
logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT

check() {
    local language=$1 port=$2
    "scripts/$language.sh" build
    "scripts/$language.sh" lint
    "scripts/$language.sh" test
    jepsen/clients/conformance/run.py --without $without --port "$port" -- "target/$language/conformance"
    MANUAL_PORT=$port scripts/manual.py "$language" "target/$language"
}

# Both mostly wait, so they run at the same time.
check go 23100 >"$logs/go.log" 2>&1 &
go=$!
check java 23500 >"$logs/java.log" 2>&1 &
java=$!
failed=0
wait $go || failed=1
wait $java || failed=1
tail -n +1 "$logs"/*.log
exit $failed
