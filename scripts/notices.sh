#!/usr/bin/env bash
# Writes the licences of the binary and of its libraries to a folder: scripts/notices.sh FOLDER
set -euo pipefail
root=$(dirname "$0")/..

install -D -m 644 "$root/LICENSE" "$1/LICENSE"
"$root/scripts/notices.py" "$(rustc --print host-tuple)" >"$1/THIRD-PARTY-NOTICES.txt"
cp "$(rustc --print sysroot)/share/doc/rust/COPYRIGHT-library.html" "$1/THIRD-PARTY-NOTICES-rust.html"
