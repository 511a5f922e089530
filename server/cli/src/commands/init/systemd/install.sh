#!/bin/sh
# Sets up each node in turn, with the anabranch of this machine. Needs ssh as root, or with sudo and no password.
#
#     install [--stopped | --force | --empty] [NODE...]
#
# It restarts no node that its region needs for a majority, and none whose new files get more warnings, except with --force.
# With --stopped, the nodes are left stopped, as a restore needs them.
# With --empty, their data is deleted, and they start as learners, as a rebuild needs them. None of them may serve clients.
set -eu
site=$(cd "$(dirname "$0")" && pwd)
binary=$(command -v anabranch) || { echo "error: anabranch is not in PATH" >&2 && exit 1; }
folder=$(cd "$(dirname "$binary")" && pwd)
mode=
case ${1:-} in --stopped | --force | --empty) mode=$1 && shift ;; esac
[ $# != 0 ] || [ "$mode" != --empty ] || { echo "error: name the nodes to empty" >&2 && exit 2; }
[ $# != 0 ] || set -- @NODES@

# shellcheck disable=SC2016
remote='set -e; dir=$(mktemp -d); trap "rm -rf $dir" EXIT; tar -xmf - -C $dir --no-same-owner
$([ $(id -u) = 0 ] || echo sudo -n) sh $dir/set-up'
set_up() {
    host=$(cat "$site/$1/host")
    echo "$1: $host"
    # shellcheck disable=SC2029
    tar -chf - -C "$site/$1" . -C "$folder" anabranch | ssh "$host" "$remote $2"
}

if [ "$mode" = --empty ]; then
    echo "This deletes all data on these hosts:" >&2
    for node; do cat "$site/$node/host" >&2; done
    printf 'Type "delete" to go on: ' >&2
    read -r answer || answer=
    [ "$answer" = delete ] || { echo "error: nothing was changed" >&2 && exit 1; }
    # All stop first. An empty node would fetch the old log from one that still runs.
    for node; do set_up "$node" --idle; done
fi
for node; do set_up "$node" "$mode"; done
