#!/bin/sh
# Gathers the files of an image: deploy/gather.sh BINARY FOLDER
#
# Writes the stripped binary, its libraries, root certificates and their licences to FOLDER/root.
# Makes the empty folder FOLDER/empty.
set -eu
binary=$1
folder=$2

rm -rf "$folder"
mkdir -p "$folder/root/usr/bin"
mkdir -m 700 "$folder/empty"
strip -o "$folder/root/usr/bin/$(basename "$binary")" "$binary"
ldd "$binary" | grep -o '/[^ )]*' | while read -r library; do
    cp -L --parents "$library" "$folder/root"
done
# Object stores and issuers of tokens need these. Mozilla's list leaves out what only this machine trusts.
mkdir -p "$folder/root/etc/ssl/certs"
set -- /usr/share/ca-certificates/mozilla/*.crt
[ -e "$1" ] || set -- /etc/ssl/certs/ca-certificates.crt
[ -e "$1" ] || set -- /etc/pki/tls/certs/ca-bundle.crt
awk 1 "$@" >"$folder/root/etc/ssl/certs/ca-certificates.crt"
for licence in /usr/share/doc/libc6/copyright /usr/share/doc/libgcc-s1/copyright \
    /usr/share/doc/ca-certificates/copyright /usr/share/common-licenses; do
    [ ! -e "$licence" ] || cp -RL --parents "$licence" "$folder/root"
done
if [ "$(basename "$binary")" = anabranch ]; then
    "$(dirname "$0")/../scripts/notices.sh" "$folder/root/usr/share/doc/anabranch"
fi
