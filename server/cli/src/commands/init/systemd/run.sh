#!/bin/sh
# Runs a command of anabranch with this node's configuration, variables and certificate: `run status`.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
binary=$(PATH=$here:$PATH:/usr/local/bin && command -v anabranch) || binary=anabranch

set -a
# shellcheck source=/dev/null
. "$here/environment"
export ANABRANCH_CONFIG="$here/node.toml" ANABRANCH_ENDPOINT="https://@API@"
export ANABRANCH_CA="$here/ca.crt" ANABRANCH_CERT="$here/tls.crt" ANABRANCH_KEY="$here/tls.key"
# Plans print the commands of this site.
export ANABRANCH_SITE=@SITE@ ANABRANCH_SITE_NODES="@NODES@"
# The node must be able to read the files that `restore` and `recover` write.
if [ "$(id -u)" = 0 ] && [ "$(stat -c %G "$here")" = anabranch ]; then
    exec runuser -u anabranch -- "$binary" "$@"
fi
exec "$binary" "$@"
