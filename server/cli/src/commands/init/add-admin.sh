#!/bin/sh
# Makes an administrator of all regions. The password is asked for, or read from standard input.
set -eu
name=${1:?usage: add-admin NAME}
run=$(dirname "$0")/@FIRST@/run

for try in $(seq 120); do
    "$run" health </dev/null >/dev/null 2>&1 && break
    [ "$try" != 3 ] || echo "waiting for @FIRST@" >&2
    sleep 1
done
"$run" health </dev/null
"$run" access password -- "$name"
"$run" access allow admins administer </dev/null
"$run" access assign -- "$name" admins </dev/null
