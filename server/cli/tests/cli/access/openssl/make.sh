#!/usr/bin/env bash
# Makes the files of this folder: an authority of users, ann and bob with one test key, and lists that revoke ann.
set -euo pipefail
out=$(cd "$(dirname "$0")" && pwd)
cd "$(mktemp -d)"
trap 'rm -r "$PWD"' EXIT
touch index
echo 80 >serial
printf '%s\n' '[policy]' commonName=supplied '[user]' extendedKeyUsage=clientAuth \
    '[users]' database=index serial=serial new_certs_dir=. policy=policy default_md=sha256 default_crl_days=30 >config
ca() { openssl ca -batch -config config -name users -cert "$out/ca.pem" -keyfile ca-key.pem "$@"; }

openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=users -days 36500 -keyout ca-key.pem -out "$out/ca.pem"
openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$out/key.pem"
for user in ann bob; do
    openssl req -new -key "$out/key.pem" -subj "/CN=$user" -out request
    ca -in request -extensions user -startdate 20200101000000Z -days 36500 -notext -out "$out/$user.pem"
done
cp index unrevoked
ca -revoke "$out/ann.pem"
ca -gencrl | openssl crl -text -out "$out/version-1.pem"
openssl crl -in "$out/version-1.pem" -outform DER -out "$out/version-1.der"
cp unrevoked index
ca -revoke "$out/ann.pem" -crl_reason keyCompromise
ca -gencrl -out "$out/reason.pem"
echo 01 >number
echo crlnumber=number >>config
ca -gencrl | openssl crl -outform DER -out "$out/numbered.der"
