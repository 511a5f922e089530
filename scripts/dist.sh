#!/usr/bin/env bash
# Makes the packages of a release in target/packages, or in $DIST. Publishes nothing.
#
#     scripts/dist.sh [server] [python] [npm] [rust] [java] [go]      all of them by default
#
# Needs Rust, Python 3.11 with pip, Node.js with npm, Go, and a JDK 17 with Maven. Builds the server, unless $ANABRANCH names a binary.
set -euo pipefail
cd "$(dirname "$0")/.."

pack_server() {
    local binary=${ANABRANCH:-$target/dist/anabranch} name said
    [ -n "${ANABRANCH:-}" ] || cargo build --profile dist --locked -p anabranch-cli
    said=$("$binary" --version)
    if [ "$said" != "anabranch $version" ]; then
        echo "$binary is $said, but the workspace has $version" >&2
        exit 1
    fi
    name=anabranch-$version-$(rustc --print host-tuple)
    mkdir -p "$work/$name/completions"
    cp "$binary" "$work/$name/anabranch"
    cp -R README.md CHANGELOG.md SECURITY.md docs "$work/$name"
    scripts/site.sh --full
    cp -R target/site "$work/$name"
    scripts/notices.sh "$work/$name"
    "$binary" completions bash >"$work/$name/completions/anabranch.bash"
    "$binary" completions zsh >"$work/$name/completions/_anabranch"
    "$binary" completions fish >"$work/$name/completions/anabranch.fish"
    tar -czf "$out/$name.tar.gz" --owner=0 --group=0 -C "$work" "$name"
}

# Builds the sdist, and the wheel from the sdist.
pack_python() {
    python3 -m pip install -q --root-user-action=ignore --disable-pip-version-check --target "$work/tools" build==1.6.1
    (cd "$work/tools" && python3 -m build --quiet --outdir "$out" "$work/client/python")
}

pack_npm() {
    (cd "$work/client/typescript" && npm pack --loglevel=error --pack-destination "$out")
}

# Compiles nothing: scripts/install-test.sh builds a program with these files.
pack_rust() {
    cargo package --quiet --locked --allow-dirty --no-verify --target-dir "$work/target" \
        -p anabranch-core -p anabranch-proto -p anabranch-client
    cp "$work"/target/package/*.crate "$out"
}

pack_java() {
    scripts/java.sh pack "$out"
}

pack_go() {
    scripts/go.sh pack "$out"
}

[ $# != 0 ] || set -- server python npm rust java go
for part; do
    declare -F "pack_$part" >/dev/null || { echo "unknown part $part: use server, python, npm, rust, java or go" >&2; exit 2; }
done

version=$(scripts/version.py)
target=${CARGO_TARGET_DIR:-target}
out=$(realpath -m "${DIST:-target/packages}")
mkdir -p "$out"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# A build writes beside its sources, so it gets a copy without the results of earlier builds.
tar -c --exclude={node_modules,dist,generated,src/anabranch/v1} proto client/{python,typescript} | tar -x -C "$work"

for part; do "pack_$part"; done
(cd "$out" && sha256sum anabranch*-"$version"[-.]* | tee SHA256SUMS)
