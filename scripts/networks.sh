#!/usr/bin/env bash
# Runs every protocol through a real nginx, and moves nodes to other addresses (docs/deploy/load-balancers-and-nat.md). Uses the ports 21800
# to 21899.
#
# Needs Debian 12, openssl, Python 3 with pip, and target/checked/anabranch or the path of another binary in $ANABRANCH.
set -euo pipefail
cd "$(dirname "$0")/.."

root=$PWD
ANABRANCH=$(realpath "${ANABRANCH:-target/checked/anabranch}")
export ANABRANCH PYTHONDONTWRITEBYTECODE=1 GRPC_VERBOSITY=NONE no_proxy=localhost,127.0.0.1,${no_proxy:-}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

download() {
    apt-get download -qq -o APT::Sandbox::User=root nginx libnginx-mod-stream
}
# Without a list of packages, there is nothing to download.
download 2>/dev/null || { apt-get update -qq && download; }
for package in ./*.deb; do dpkg-deb --extract "$package" .; done

python3 -m venv --without-pip venv
PIP_COMPILE=0 python3 -m pip --python venv install --quiet --disable-pip-version-check \
    confluent-kafka==2.16.2 kurrentdbclient==1.3.5
venv/bin/python -u "$root/jepsen/clients/cases/networks.py"
