#!/usr/bin/env bash
# Builds the manual as a site in target/site. It works from the disk, without a server or a network.
# Fails on a broken link, and on a page of docs/ that is not in the navigation. scripts/site/pages.py has the rules.
#
#     scripts/site.sh           has the API references of Python and TypeScript
#     scripts/site.sh --full    also has those of Rust, Java and Go
#
# Needs Python 3.11 or later with pip, and npm. Installs its tools under target/tools.
# `--full` also needs Rust, a JDK 17 with Maven, and Go.
set -euo pipefail
cd "$(dirname "$0")/.."

case $* in
    "") clients=(python typescript) ;;
    --full) clients=(python typescript rust java go) ;;
    *) echo "usage: scripts/site.sh [--full]" >&2 && exit 2 ;;
esac

# Browsers start no worker from a file, and the search needs one. The first package takes its place.
# TypeDoc needs an older TypeScript than the one that builds the client.
from_npm=(iframe-worker@1.0.4 typedoc@0.28.20 typescript@5.9.3)
manifests=(client/typescript/package{,-lock}.json)
tools=target/tools/site
pins="$PWD $(python3 --version) ${from_npm[*]} $(cat scripts/site/requirements.txt "${manifests[@]}" | cksum)"
if [ "$(cat $tools/pins 2>/dev/null)" != "$pins" ]; then
    rm -rf $tools
    python3 -m venv --without-pip $tools
    python3 -m pip --python $tools install --quiet --disable-pip-version-check -r scripts/site/requirements.txt
    npm install --prefix $tools --loglevel=error --ignore-scripts --no-audit --no-fund "${from_npm[@]}"
    install -D -m 644 -t $tools/client "${manifests[@]}"
    npm ci --prefix $tools/client --loglevel=error --include=dev --ignore-scripts --no-audit --no-fund
    echo "$pins" >$tools/pins
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
scripts/site/clients.sh "$work/pages/api" "${clients[@]}"
$tools/bin/python -B scripts/site/pages.py "$work"
install -D -m 644 -t "$work/pages/assets" server/src/console/pages/icon.svg
install -D -m 644 -t "$work/pages/assets/iframe-worker" $tools/node_modules/iframe-worker/{shim/index.js,LICENSE}
install -D -m 644 -t "$work/pages/assets" $tools/lib/*/site-packages/zensical_ui-*.dist-info/licenses/LICENSE
$tools/bin/zensical build --strict --config-file "$work/zensical.yml"
# This page works only at the root of a host.
rm "$work/site/404.html"
rm -rf target/site
mv "$work/site" target/site
echo "open $PWD/target/site/index.html"
