#!/usr/bin/env bash
# Installs the server and the clients outside the checkout, as docs/start/installing.md says. Each then appends and reads.
#
#     scripts/install-test.sh [PART...]      all parts by default
#
# From their packages: server python npm rust. From a local git URL: server-git python-git npm-git rust-git.
# The part `crates` packs the Rust client without compiling it. The part `demo` runs the demo with the packed server.
#
# $ANABRANCH names a prebuilt binary, for all parts but server-git. The node uses the ten ports from $INSTALL_TEST_PORT
# on, 21900 by default. Needs git, and the tools of scripts/dist.sh.
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD
job=$root/jepsen/clients/cases/installed/job
port=${INSTALL_TEST_PORT:-21900}
endpoint=http://127.0.0.1:$((port + 1))

# Starts a node, which ends with the part.
start() {
    "$1" dev --port "$port" >node.log 2>&1 &
    node=$!
    trap 'kill "$node" 2>/dev/null; wait' EXIT
    local deadline=$((SECONDS + 90))
    until grep -qF "$endpoint" node.log && "$1" health --endpoint "$endpoint" >/dev/null 2>&1; do
        if ! kill -0 "$node" 2>/dev/null || [ $SECONDS -gt $deadline ]; then
            echo "the node does not serve: $(cat node.log)" >&2
            exit 1
        fi
        sleep 0.2
    done
}

# Packs the server and unpacks it in $server, once.
unpack_server() {
    [ ! -d "$server" ] || return 0
    "$root/scripts/dist.sh" server
    mkdir "$server"
    tar -xzf "$DIST/anabranch-$version"-*.tar.gz --strip-components 1 -C "$server"
}

# Runs a client's program against a new node.
run_job() (
    [ -n "${ANABRANCH:-}" ] || unpack_server
    start "${ANABRANCH:-$server/anabranch}"
    "$@" "$endpoint" order-1
)

use_server() {
    start "$1"
    "$1" append order-1 Placed --data '{"total":30}' --expect none --endpoint "$endpoint"
    "$1" read --stream order-1 --endpoint "$endpoint" | grep -F 'order-1@0  Placed  {"total":30}'
}

part_server() {
    unpack_server
    cmp "$root/LICENSE" "$server/LICENSE"
    grep -q Tutorial "$server/site/index.html"
    for words in '^openraft ' 'Tokio Contributors' 'Meta Platforms'; do grep -q "$words" "$server/THIRD-PARTY-NOTICES.txt"; done
    bash -c '. "$0"; COMP_WORDS=(anabranch append --exp) COMP_CWORD=2
        _anabranch anabranch --exp append; echo "${COMPREPLY[@]}"' "$server/completions/anabranch.bash" | grep -e --expect
    use_server "$server/anabranch"
}

part_demo() {
    unpack_server
    "$server/anabranch" demo
}

part_server-git() {
    cargo install --locked --git "$url" anabranch-cli --root .
    use_server bin/anabranch
}

use_python() {
    python3 -m venv --without-pip venv
    python3 -m pip --python venv install --quiet --disable-pip-version-check "$1"
    cmp "$root/LICENSE" venv/lib/*/site-packages/"anabranch-$version.dist-info/licenses/LICENSE"
    cp "$job.py" .
    run_job venv/bin/python job.py
}

# The wheel is built from the sdist, so this checks both.
part_python() {
    "$root/scripts/dist.sh" python
    use_python "$DIST/anabranch-$version-py3-none-any.whl"
}

part_python-git() {
    use_python "git+$url#subdirectory=client/python"
}

use_npm() {
    echo '{}' >package.json
    npm install --loglevel=error --no-audit --no-fund "$1" esbuild@0.28.2
    cmp "$root/LICENSE" node_modules/anabranch/LICENSE
    cp "$job.mjs" .
    run_job node job.mjs
    local bundle=(node_modules/.bin/esbuild job.mjs --bundle --platform=node --log-level=warning)
    "${bundle[@]}" --outfile=bundle.cjs
    "${bundle[@]}" --outfile=bundle.mjs --minify --format=esm \
        --banner:js='import { createRequire } from "node:module"; const require = createRequire(import.meta.url);'
    rm -r node_modules
    run_job node bundle.cjs
    run_job node bundle.mjs
}

part_npm() {
    "$root/scripts/dist.sh" npm
    use_npm "$DIST/anabranch-$version.tgz"
}

part_npm-git() {
    use_npm "git+$url"
}

# Builds and runs a new project. The arguments are the last lines of its manifest.
use_rust() {
    cargo init --quiet --vcs none --name job
    printf '%s\n' 'tokio = { version = "1", features = ["macros", "rt-multi-thread"] }' "$@" >>Cargo.toml
    cp "$job.rs" src/main.rs
    CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0 cargo build --quiet --target-dir "$work/target"
    run_job "$work/target/debug/job"
}

part_crates() {
    "$root/scripts/dist.sh" rust
    for crate in anabranch-{core,proto,client}-"$version"; do
        tar -xzf "$DIST/$crate.crate"
        cmp "$root/LICENSE" "$crate/LICENSE"
    done
}

part_rust() {
    part_crates
    local patches=()
    for crate in anabranch-{core,proto,client}; do patches+=("$crate.path = \"$crate-$version\""); done
    use_rust "anabranch-client = \"$version\"" '[patch.crates-io]' "${patches[@]}"
}

part_rust-git() {
    use_rust "anabranch-client.git = \"$url\""
}

all=({server,python,npm,rust}{,-git} demo)
[ $# != 0 ] || set -- "${all[@]}"
for part; do
    declare -F "part_$part" >/dev/null || { echo "unknown part $part: use ${all[*]} crates" >&2; exit 2; }
done

[ -z "${ANABRANCH:-}" ] || ANABRANCH=$(realpath -e "$ANABRANCH")
version=$(scripts/version.py)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
server=$work/unpacked
export DIST=$work/packages PIP_COMPILE=0

# A new repository holds the files as they are now, committed or not.
url=file://$work/anabranch.git
git init -q --bare "$work/anabranch.git"
snapshot=(git --git-dir="$work/anabranch.git" --work-tree=. -c user.name=test -c user.email= -c commit.gpgSign=false)
"${snapshot[@]}" add --all
"${snapshot[@]}" commit --quiet --message snapshot

for part; do
    echo "--- $part"
    mkdir "$work/$part"
    cd "$work/$part"
    ("part_$part")
done
echo "passed: $*"
