#!/usr/bin/env bash
# Writes the API references of clients into a directory: clients.sh DIRECTORY LANGUAGE…
# scripts/site.sh installs the tools, and runs it.
set -euo pipefail
cd "$(dirname "$0")/../.."

out=$1
tools=$PWD/target/tools/site
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# A build writes beside its sources, so it gets a copy without the results of earlier builds.
tar -c --exclude={node_modules,dist,generated,src/anabranch/v1} proto client/{python,typescript} | tar -x -C "$work"

write_python() {
    local source=$work/client/python/src
    "$tools/bin/python" -m grpc_tools.protoc -I proto --{,grpc_}python_out="$source" proto/anabranch/v1/*.proto
    PYTHONPATH=$source "$tools/bin/python" scripts/site/python_client.py "$out/python"
}

write_typescript() {
    cd "$work/client/typescript"
    ln -s "$tools/client/node_modules" .
    PATH=$PWD/node_modules/.bin:$PATH node build.js
    echo '{"extends": "./tsconfig.json", "compilerOptions": {"rootDir": "dist"}, "include": ["dist"], "exclude": []}' >declarations.json
    "$tools/node_modules/.bin/typedoc" dist/index.d.ts --tsconfig declarations.json --out "$out/typescript" \
        --readme none --disableSources --excludeExternals --skipErrorChecking --validation.notExported false --logLevel Warn
}

write_rust() {
    local doc=${CARGO_TARGET_DIR:-target}/doc
    # The search would also list the crates of earlier runs.
    rm -rf "$doc"
    cargo doc --quiet --locked --no-deps -p anabranch-client
    cp -R "$doc" "$out/rust"
    # Comments that come with the traits of other crates have links that rustdoc leaves unresolved.
    find "$out/rust" -name '*.html' -exec sed -i -E 's@<a href="(dispatcher#[^"]*|[A-Za-z_]+::[^"]*)"[^>]*>@<a>@g' {} +
    # The pages of help and settings link to this one.
    echo '<meta http-equiv="refresh" content="0; url=anabranch_client/index.html">' >"$out/rust/index.html"
}

write_java() {
    scripts/java.sh doc "$out/java"
}

write_go() {
    go -C client/go doc -all . | "$tools/bin/python" scripts/site/godoc.py >"$out/go.md"
}

mkdir -p "$out"
for language in "${@:2}"; do ("write_$language"); done
