#!/bin/sh
# Sets up each node in turn, with the anabranch of this machine. Needs ssh as root, or with sudo and no password.
#
#     install [--stopped | --force] [NODE...]
#
# It restarts no node that its region needs for a majority, and none whose new files get more warnings, except with --force.
# With --stopped, the nodes are left stopped, as a restore needs them.
set -eu
site=$(cd "$(dirname "$0")" && pwd)
binary=$(command -v anabranch) || { echo "error: anabranch is not in PATH" >&2 && exit 1; }
folder=$(cd "$(dirname "$binary")" && pwd)
mode=
case ${1:-} in --stopped | --force) mode=$1 && shift ;; esac
[ $# != 0 ] || set -- @NODES@

# shellcheck disable=SC2016
remote='set -e; dir=$(mktemp -d); trap "rm -rf $dir" EXIT; tar -xmf - -C $dir --no-same-owner
$([ $(id -u) = 0 ] || echo sudo -n) sh $dir/set-up'
for node; do
    host=$(cat "$site/$node/host")
    echo "$node: $host"
    # shellcheck disable=SC2029
    tar -chf - -C "$site/$node" . -C "$folder" anabranch | ssh "$host" "$remote $mode"
done
