#!/usr/bin/env bash
# Compares the .proto files, the HTTP API and the three clients with the last release, and runs its examples
# (docs/contribute/compatibility-checks.md).
#
#     scripts/compatibility.sh                   checks
#     scripts/compatibility.sh record VERSION    records this checkout as a release, in place of the last one
#
# Needs Python 3 with pip, Node.js with npm, and the results of `cargo checked`, or another binary in $ANABRANCH
# with cargo's folder `deps` beside it. The nodes use the ports from $PORT (25100) to 100 above it.
set -euo pipefail
shopt -s nullglob
cd "$(dirname "$0")/.."
[ $# = 0 ] || [[ $* =~ ^record\ [0-9]+\.[0-9]+\.[0-9]+$ ]] || { echo "usage: $0 [record VERSION]" >&2 && exit 2; }

top=$PWD
tools=$top/scripts/compatibility
releases=$top/server/recorded/releases
last=$(printf '%s\n' "$releases"/*/ | sort -V | tail -n 1)
port=${PORT:-25100}
ANABRANCH=$(realpath -e "${ANABRANCH:-target/checked/anabranch}")
export ANABRANCH PYTHONDONTWRITEBYTECODE=1
work=$(mktemp -d)
stop_nodes() {
    for job in $(jobs -p); do kill "$job" 2>/dev/null || true; done
    wait
}
trap 'stop_nodes; rm -rf "$work"' EXIT

install() {
    # A build writes beside its sources, so it gets a copy without the results of earlier builds.
    tar -ch --exclude={target,node_modules,dist,generated,src/anabranch/v1} proto client LICENSE* | tar -x -C "$work"
    cd "$work"
    python3 -m venv --without-pip venv
    PIP_COMPILE=0 python3 -m pip --python venv install --quiet --disable-pip-version-check \
        ./client/python griffe==2.5.0 pyyaml==6.0.3
    echo '{"type": "module"}' >package.json
    npm install --silent --no-audit ./client/typescript @bufbuild/buf@1.76.0
    PATH=$work/venv/bin:$work/node_modules/.bin:$work/client/typescript/node_modules/.bin:$PATH
    python "$tools/rust_api.py" "$(dirname "$ANABRANCH")/deps" >rust.txt
}

# Prints the code blocks of one language in a page.
code() {
    awk -v fence='```'"$1" '/^```/ { inside = $0 == fence; next } inside' "$2"
}

record_clients() {
    local release=$1 file
    buf build proto --path proto/anabranch/v1 --exclude-source-info --as-file-descriptor-set -o "$release/proto.binpb"
    python "$tools/shown.py" record "$top" >"$release/manual.txt"
    cp rust.txt "$top/server/http/openapi.yaml" "$release"
    for file in client/examples/{shared/mod,*}.rs; do
        echo "mod $(basename "${file%/mod.rs}" .rs) {"
        sed -E '/^ *(\/\/|$)/d; s/^mod shared;/use super::shared;/' "$file"
        echo "}"
    done >"$release/examples.rs"
    python "$tools/python_api.py" record client/python/src "$release/python"
    code python "$top/docs/reference/python-client.md" >"$release/readme.py"
    mkdir "$release/typescript"
    for file in index client errors types classes conflicts testing database middleware projection states timers typed; do
        # Classes with private members are never compatible with each other.
        grep -Pv '^ *(/?\*|private (?!constructor)|#private)' "client/typescript/dist/$file.d.ts" >"$release/typescript/$file.d.ts"
    done
    code ts "$top/docs/reference/typescript-client.md" >"$release/readme.mts"
}

# Prints one line for each break against a release.
breaks() {
    local release=$1
    { buf breaking proto --against "$release/proto.binpb" || [ $? = 100 ]; } | sed -E 's/^[^:]*:[0-9]+:[0-9]+:/proto: /'
    { grep -vxFf rust.txt "$release/rust.txt" || [ $? = 1 ]; } | sed 's/^/Rust: /'
    python "$tools/http_api.py" "$release/openapi.yaml" "$top/server/http/openapi.yaml"
    python "$tools/python_api.py" check client/python/src "$release/python"
    rm -rf old
    cp -r "$release/typescript" old
    ln -s ../client/typescript/dist/generated old/generated
    # A program passes in objects of today's classes.
    sed -i -E 's/^(import .*\{ (Client|StateCache) \} from ).*/\1"anabranch";/' old/*.d.ts
    cp "$release/readme.mts" .
    python "$tools/typescript_api.py" old client/typescript/dist tsc --strict --skipLibCheck --module nodenext \
        --lib es2022 --types node --typeRoots client/typescript/node_modules/@types readme.mts
}

# Starts new nodes, and gives their certificates the names that the examples use.
start_nodes() {
    stop_nodes
    rm -rf nodes
    "$ANABRANCH" dev --port "$port" --data nodes >nodes.log 2>&1 &
    until "$ANABRANCH" health --endpoint "http://127.0.0.1:$((port + 1))" &>/dev/null; do
        kill -0 $! || { cat nodes.log && exit 1; }
        sleep 0.3
    done
    cp nodes/certs/ca.pem .
    cp nodes/certs/eu.pem app.pem
    cp nodes/certs/eu-key.pem app-key.pem
}

run_examples() {
    local release=$1
    start_nodes
    sed "s/:7101/:$((port + 1))/" "$release/readme.py" | timeout 120 python -
    start_nodes
    sed "s/:7101/:$((port + 1))/" readme.mjs | timeout 120 node --input-type=module
    stop_nodes
}

install
if [ $# -gt 0 ]; then
    mkdir "$releases/$2"
    record_clients "$releases/$2"
    cd "$top"
    ANABRANCH_RELEASE=$2 cargo test -p anabranch-cli --test compatibility -- --ignored --exact record
    sed -i "s|releases/$(basename "$last")/examples.rs|releases/$2/examples.rs|" client/tests/released.rs
    # Of an earlier release, only the data is still checked.
    find "$last" -mindepth 1 -maxdepth 1 ! -name '*.tar.gz' -exec rm -r {} +
    exit
fi
breaks "$last" >breaks.txt
python "$tools/shown.py" check "$last/manual.txt" <breaks.txt >shown.txt
if grep -vxFf <(cat "$last/changed.txt" 2>/dev/null) shown.txt; then
    echo "FAILED: the lines above break programs for $(basename "$last"); see docs/contribute/compatibility-checks.md"
    exit 1
fi
run_examples "$last"
echo "ok  $(basename "$last")"
