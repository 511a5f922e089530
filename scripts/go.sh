#!/usr/bin/env bash
# Builds and checks the Go client (client/go), and the programs that use it.
#
#   scripts/go.sh generate       writes the stubs in client/go/anabranchv1
#   scripts/go.sh build          builds target/go/{conformance,drill,bench,appending,reading}
#   scripts/go.sh lint           runs gofmt, go vet and staticcheck, and fails if the stubs are not current
#   scripts/go.sh test [FLAG…]   runs the unit tests, with flags of `go test` such as -race
#   scripts/go.sh install        installs the client as its page says, and runs the page's code against a node
#   scripts/go.sh pack DIR       writes anabranch-go-VERSION.tar.gz
#
# Needs Go. `generate` and `lint` also need Python 3 with pip, and install their tools under target/tools.
# `install` needs git, and target/checked/anabranch or the path of another binary in $ANABRANCH. It uses the ports
# 23400 to 23499. Its clone has only what is committed.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)

protoc=grpcio-tools==1.86.0
messages=google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.12
services=google.golang.org/grpc/cmd/protoc-gen-go-grpc@v1.6.2
staticcheck=honnef.co/go/tools/cmd/staticcheck@v0.8.2

module=$root/client/go
tools=$root/target/tools/go
page=$root/docs/reference/go-client.md
# Go builds a list of files with the module of the working directory, so these programs need no go.mod.
declare -A programs=(
    [conformance]=$root/jepsen/clients/conformance/go
    [drill]=$root/jepsen/clients/drill/apps/go
    [bench]=$root/benches/clients/go
)

work=$(mktemp -d)
stop_jobs() {
    for job in $(jobs -p); do kill "$job" 2>/dev/null || true; done
    wait
}
trap 'stop_jobs; rm -rf "$work"' EXIT

# Installs a pinned tool unless it is there, and prints its directory.
tool() {
    local directory=$tools/${1##*/}
    if [ ! -e "$directory/installed" ]; then
        case $1 in
            *==*) python3 -m pip install -q --root-user-action=ignore --disable-pip-version-check --no-compile \
                --no-deps --upgrade --target "$directory" "$1" ;;
            *) GOBIN=$directory go install "$1" ;;
        esac >&2 || return
        touch "$directory/installed"
    fi
    echo "$directory"
}

# Writes the directory anabranchv1 into another one.
stubs() {
    local python plugins
    python=$(tool $protoc)
    plugins=$(tool $messages)
    plugins+=:$(tool $services)
    rm -rf "$1/anabranchv1"
    PATH=$plugins:$PATH PYTHONPATH=$python python3 -m grpc_tools.protoc -I "$root/proto" \
        --go{,-grpc}_out="module=anabranch.example/anabranch:$1" "$root"/proto/anabranch/v1/*.proto
}

build() {
    cd "$module"
    go build -o "$root/target/go/" ./examples/...
    for name in "${!programs[@]}"; do
        go build -o "$root/target/go/$name" "${programs[$name]}"/*.go
    done
}

lint() {
    local checker
    cd "$module"
    stubs "$work"
    diff -rq "$work/anabranchv1" anabranchv1 || { echo "run scripts/go.sh generate" >&2 && exit 1; }
    gofmt -d . "${programs[@]}"
    checker=$(tool $staticcheck)/staticcheck
    go vet . ./examples/...
    "$checker" . ./examples/...
    for program in "${programs[@]}"; do
        go vet "$program"/*.go
        "$checker" "$program"/*.go
    done
}

pack() {
    local version
    version=$("$root/scripts/version.py")
    mkdir -p "$1"
    tar -czf "$1/anabranch-go-$version.tar.gz" -C "$root/client" --transform 's/^go/anabranch-go/' \
        --sort=name --owner=0 --group=0 --numeric-owner go
}

# Prints the code blocks of one language in a page, or only the block with a number.
code() {
    awk -v fence='```'"$1" -v wanted="${3:-0}" \
        '/^```/ { inside = $0 == fence; nth += inside; next } inside && (!wanted || nth == wanted)' "$2"
}

# Makes a module with the program of a page, installs the client with these commands, and checks the program's output.
try() (
    local name=$1 commands=$2 source=$3
    mkdir -p "$work/$name"
    cd "$work/$name"
    go mod init "example.com/$name" 2>/dev/null
    code go "$source" >main.go
    REPOSITORY=file://$root bash -euc "$commands" 2>log || { cat log >&2 && exit 1; }
    go run . | diff <(code text "$source") -
    echo "$name: the client is installed, and ${source#"$root"/} prints what it says"
)

# Starts a node with these flags of `anabranch dev`, and waits until it serves.
start_node() {
    local log=$work/node-$1.log
    "${ANABRANCH:-$root/target/checked/anabranch}" dev --port "$@" >"$log" 2>&1 &
    until grep -qs '^ *export ' "$log"; do
        kill -0 $! 2>/dev/null || { cat "$log" >&2 && exit 1; }
        sleep 0.1
    done
}

install() {
    diff <(code sh "$page" 1) <(code sh "$module/README.md")
    start_node 23400
    start_node 23450 --login --data "$work/secure"
    EU=http://127.0.0.1:23401 try clone "$(code sh "$page" 1)" "$module/README.md"
    pack "$work/package"
    EU=https://127.0.0.1:23451 CA=$work/secure/certs/ca.pem PASSWORD=$(cat "$work/secure/admin.password") \
        try package "$(code sh "$page" 2)" "$page"
}

case ${1:-} in
    generate) stubs "$module" ;;
    build) build ;;
    lint) lint ;;
    test) go test -C "$module" "${@:2}" . ;;
    install) install ;;
    pack) pack "${2:?name a directory}" ;;
    *) echo "usage: scripts/go.sh generate | build | lint | test [FLAG…] | install | pack DIR" >&2 && exit 2 ;;
esac
