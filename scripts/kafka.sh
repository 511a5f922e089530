#!/usr/bin/env bash
# Installs Kafka's clients into a temporary folder, and runs them against real nodes (docs/migrate/kafka.md). The nodes use the
# ports 21300 to 21339, and 21352 to 21595.
#
#   scripts/kafka.sh          runs all checks
#   scripts/kafka.sh WORD…    runs the checks that have one of these words in their names
#   scripts/kafka.sh cost     measures the processor time of a node for each event, with target/release/anabranch
#
# Needs Debian 12, Python 3 with pip, Node.js with npm, Java 17, Maven, and target/checked/anabranch or another binary in
# $ANABRANCH. With ANABRANCH_LOG_LEVEL=debug, a node says why it closes a connection.
set -euo pipefail
cd "$(dirname "$0")/.."

root=$PWD
# A measurement needs the build without checks.
[ "${1:-}" != cost ] || : "${ANABRANCH:=target/release/anabranch}"
ANABRANCH=$(realpath "${ANABRANCH:-target/checked/anabranch}")
export ANABRANCH PYTHONDONTWRITEBYTECODE=1
work=$(mktemp -d)
trap 'wait; rm -rf "$work"' EXIT
cd "$work"

# Installs packages into a new virtual environment.
install_into() {
    python3 -m venv --without-pip "$1"
    PIP_COMPILE=0 python3 -m pip --python "$1" install --quiet --disable-pip-version-check "${@:2}"
}

install_python() {
    install_into venv confluent-kafka==2.16.2 "$@"
}

download_connect() {
    mvn --quiet --batch-mode --strict-checksums --file "$root/jepsen/clients/kafka/pom.xml" \
        org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies -DoutputDirectory="$work/jars"
}

# Downloads kcat, and the libraries for it that are not installed. Debian adds its own fixes to these versions.
download_kcat() {
    local packages=('kcat=1.7.1-*' 'librdkafka1=2.0.2-*')
    mapfile -t -O 2 packages < <(apt-get install --simulate --no-install-recommends kcat | awk '/^Inst lib/ && !/rdkafka/ { print $2 }')
    apt-get download -qq -o APT::Sandbox::User=root "${packages[@]}"
}

install_others() {
    echo '{}' >package.json
    npm install --silent --no-fund --no-audit kafkajs@2.2.4 @platformatic/kafka@1.35.0
    cp "$root"/jepsen/clients/kafka/*.mjs .
    # Without a list of packages, there is nothing to download.
    download_kcat 2>/dev/null || { apt-get update -qq && download_kcat; }
    for package in ./*.deb; do dpkg-deb --extract "$package" kcat; done
    download_connect
}

if [ "${1:-}" = cost ]; then
    # A build writes beside its sources, so it gets a copy.
    tar -c -C "$root" --exclude=src/anabranch/v1 proto client/python | tar -x
    install_python ./client/python
    venv/bin/python -u "$root/jepsen/clients/kafka/cost.py" "${@:2}"
else
    install_others &
    install_python kafka-python==3.0.13 aiokafka==0.15.0 cramjam==2.15.1
    # Faust needs an older aiokafka.
    install_into apps quixstreams==3.28.1 faust-streaming==0.15.3 aiokafka==0.14.0
    wait $!
    venv/bin/python -u "$root/jepsen/clients/kafka/check.py" "$@"
fi
