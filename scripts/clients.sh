#!/usr/bin/env bash
# Installs the Python and TypeScript packages into a temporary folder, and tests them against real nodes
# (jepsen/clients/cases/README.md). Also runs the conformance suite and the code of the manual, in all three languages.
# The nodes use the ports 21100 to 21239 and 26100 to 26399, and free ones from 10000 to 15999 and from 29000 to 32599.
#
# Needs Python 3.11 with pip, Node.js with npm, and target/checked/anabranch or the path of another binary in $ANABRANCH,
# and the Rust examples (`cargo build --workspace --examples`). If PostgreSQL is not in
# $POSTGRES or in its usual place, Debian's packages are unpacked into the temporary folder.
set -euo pipefail
cd "$(dirname "$0")/.."

ANABRANCH=$(realpath "${ANABRANCH:-target/checked/anabranch}")
export ANABRANCH ANABRANCH_CHECKOUT=$PWD ANABRANCH_EXAMPLES=$PWD/target/debug/examples
manual=$PWD/scripts/manual.py
guides=$PWD/docs/develop
work=$(mktemp -d)
suite=$work/jepsen/clients/conformance
stop_jobs() {
    for job in $(jobs -p); do kill "$job" 2>/dev/null || true; done
    wait
}
trap 'stop_jobs; rm -rf "$work"' EXIT

# A build writes beside its sources, so it gets a copy without the results of earlier builds.
tar -c --exclude={node_modules,dist,generated,src/anabranch/v1} proto client jepsen/clients server/login/testdata | tar -x -C "$work"
cd "$work"
mkdir python typescript

# shellcheck source=scripts/postgres.sh
. "$ANABRANCH_CHECKOUT/scripts/postgres.sh"

# Prints the code blocks of one language in a page.
code() {
    awk -v fence='```'"$1" '/^```/ { inside = $0 == fence; next } inside' "$2"
}

# Prints the code of a client's page in the reference. Fails if the client's README has a line of code that the page lacks.
tour() {
    local page=$ANABRANCH_CHECKOUT/docs/reference/$2-client.md
    code "$1" "$page"
    ! code "$1" "$work/client/$2/README.md" | grep -vxFf "$page" >&2
}

# Runs the conformance suite and the scripts of one language at the same time, each with its own nodes.
# The arguments after the port are the command of the adapter.
run_cases() {
    local python=$1 language=$2 port=$3 failed=0
    python3 "$suite/run.py" --port $((port + 16)) -- "${@:4}" >conformance.log 2>&1 &
    local conformance=$!
    "$python" -u ../jepsen/clients/cases/check.py "$language" "$port" &
    trap stop_jobs EXIT
    wait $! || failed=1
    wait $conformance || failed=1
    cat conformance.log
    exit $failed
}

check_python() {
    cd python
    python3 -m venv --without-pip venv
    # Unlike a flag, the variable also reaches the environment of the build.
    PIP_COMPILE=0 python3 -m pip --python venv install --quiet --disable-pip-version-check \
        '../client/python[eventsourcing,typed]' eventsourcing==9.5.6 \
        fastapi==0.170.10 uvicorn==0.58.0 'psycopg[binary]==3.3.11' psycopg-pool==3.3.4 standardwebhooks==1.4.2
    tour python python >readme.py
    code python "$guides/web-applications.md" >web_shop.py
    code python "$guides/webhooks.md" >billing.py
    # Compiled modules make the many starts of the projection cheap.
    unset PYTHONDONTWRITEBYTECODE
    # gRPC would log each wrong certificate that the cases use.
    GRPC_VERBOSITY=NONE run_cases venv/bin/python python 21100 venv/bin/python "$suite/python/adapter.py"
}

tools=$work/client/typescript/node_modules
tsc=("$tools/.bin/tsc" --strict --skipLibCheck --module nodenext --lib es2022 --typeRoots "$tools/@types" --types node)

check_typescript() {
    cd typescript
    echo '{}' >package.json
    # If SQLite has to be compiled, optimising it would take minutes.
    CFLAGS=-O0 CXXFLAGS=-O0 npm install --no-fund --no-audit ../client/typescript \
        express@5.3.0 pg@8.23.1 zod@4.7.0 better-sqlite3@12.6.2 @types/better-sqlite3@9.6.0
    code js "$guides/web-applications.md" >web_shop.mjs
    tour ts typescript >readme.mts
    cp ../jepsen/clients/cases/{applications.mjs,typed.mjs} "$suite"/typescript/*.mts .
    "${tsc[@]}" ./*.mts
    run_cases python3 typescript 21150 node adapter.mjs
}

# All mostly wait, so they run at the same time.
python3 "$suite/run.py" --port 21210 --without mixed-endpoints,wrong-arguments -- "$ANABRANCH_EXAMPLES/conformance_adapter" >rust.log 2>&1 &
rust=$!
check_python >python.log 2>&1 &
python=$!
check_typescript >typescript.log 2>&1 &
typescript=$!
failed=0
wait $python || failed=1
wait $typescript || failed=1
wait $rust || failed=1
tail -n +1 rust.log python.log typescript.log

python/venv/bin/python -u jepsen/clients/cases/tables.py 21200 typescript >tables.log 2>&1 &
tables=$!

# Each of these runs nine nodes, so they take turns.
"$manual" python python/venv/bin/python || failed=1
"$manual" ts typescript "${tsc[@]}" || failed=1
"$manual" rust "$ANABRANCH_EXAMPLES" || failed=1
wait $tables || failed=1
cat tables.log
exit $failed
