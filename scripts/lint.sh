#!/usr/bin/env bash
# Runs ruff, ShellCheck and oxlint on all scripts, and mypy and tsc on those that are not tests. The files in
# scripts/lint/exempt.txt and the frozen fixtures of releases are left out.
#
#     scripts/lint.sh [CHECKOUT]
#
# Needs git, Python 3 with pip, and Node.js with npm. Installs its tools under target/tools. ShellCheck is the package
# of Debian 12 and Ubuntu 24.04; on other systems, name your own in $SHELLCHECK.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
cd "${1:-$root}"

from_pypi=(ruff==0.17.8 mypy==2.5.0)
from_npm=oxlint@1.99.0
from_debian=shellcheck=0.9.0-1
# tsc has the version with which the client is built.
manifests=("$root"/client/typescript/package{,-lock}.json)
frozen='(^|/)(releases|fixtures)/[0-9]+\.[0-9]+\.[0-9]+/'
tests='^jepsen/clients/.*/|(^|/)(tests?|check)/'

settings=$root/scripts/lint
tools=$root/target/tools/lint
pins="${from_pypi[*]} $from_npm $from_debian $(cat "${manifests[@]}" | cksum)"
if [ "$(cat "$tools/pins" 2>/dev/null)" != "$pins" ]; then
    rm -rf "$tools"
    python3 -m pip install -q --root-user-action=ignore --disable-pip-version-check --no-compile \
        --target "$tools/python" "${from_pypi[@]}"
    cp "${manifests[@]}" "$tools"
    npm install --prefix "$tools" --loglevel=error --include=dev --ignore-scripts --no-audit --no-fund "$from_npm"
    echo "$pins" >"$tools/pins"
fi
if [ -z "${SHELLCHECK:-}" ] && [ ! -x "$tools/usr/bin/shellcheck" ]; then
    download() (cd "$tools" && apt-get download -qq -o APT::Sandbox::User=root "$from_debian")
    download 2>/dev/null || { apt-get update -qq && download; }
    dpkg-deb --extract "$tools"/shellcheck_*.deb "$tools"
fi
export PATH=$tools/python/bin:$tools/node_modules/.bin:$tools/usr/bin:$PATH PYTHONPATH=$tools/python

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# An empty repository lists all files that are not ignored, whether or not they are committed.
git init -q --bare "$work/git"
git -c core.quotePath=false --git-dir="$work/git" --work-tree=. ls-files --others --exclude-standard |
    grep -vxFf "$settings/exempt.txt" | grep -vE "$frozen" >"$work/files"

# Prints the files with these extensions, and those without an extension whose first line names this interpreter.
files() {
    grep -E "\.($1)$" "$work/files" || true
    grep -vE '\.[^/]*$' "$work/files" | while read -r file; do
        if [ -f "$file" ] && head -n 1 "$file" | grep -qE "^#!.*[/ ]($2)( |$)"; then echo "$file"; fi
    done
}

failed=()
# Runs a command on the files that the standard input names.
check() {
    local chosen
    mapfile -t chosen
    echo "$1: ${#chosen[@]} files"
    [ ${#chosen[@]} = 0 ] || "$@" "${chosen[@]}" || failed+=("$1")
}

# Runs tsc in a copy, because the client's types have to be generated first.
typescript() (
    # New pages of the console import exempt ones, which give their types and are not checked.
    pages=server/src/console/pages
    tar -c --exclude={node_modules,dist,generated} proto/anabranch client/typescript "$pages" "$@" |
        tar -x -C "$work" && cd "$work" && grep "^$pages/.*js$" "$settings/exempt.txt" | xargs -r sed -i '1i // @ts-nocheck' &&
        ln -s "$tools/node_modules" . && ln -s "$tools/node_modules" client/typescript &&
        (cd client/typescript && node build.js) || exit
    # The build has checked the client strictly. Plain JavaScript has no annotations.
    tsc --noEmit --allowJs --checkJs --strict --noImplicitAny false --skipLibCheck --module preserve --types node "$@"
)

check ruff check --quiet --no-cache --config "$settings/ruff.toml" < <(files 'pyi?' python3)
check "${SHELLCHECK:-shellcheck}" --external-sources < <(files sh 'sh|bash')
check oxlint --deny-warnings < <(files '[cm]?[jt]s' node)
check mypy --config-file "$settings/mypy.ini" --cache-dir "$work/mypy" < <(files 'pyi?' python3 | grep -vE "$tests")
check typescript < <(files '[cm]?[jt]s' node | grep -vE "$tests")

if [ ${#failed[@]} != 0 ]; then
    echo "failed: ${failed[*]}" >&2
    exit 1
fi
