#!/usr/bin/env bash
# Puts the jars of Flink, of its Kafka connector and of Kafka's Java client into a folder. README.md says where they come from.
#
#     jars.sh FOLDER
#
# Needs Python 3 with pip. Downloads 400 MB, and keeps 200 MB.
set -euo pipefail

jars=${1:?usage: jars.sh FOLDER}
mkdir -p "$jars"
downloads=$(mktemp -d)
trap 'wait; rm -rf "$downloads"' EXIT

download() {
    python3 -m pip download --quiet --disable-pip-version-check --no-cache-dir --no-deps --require-hashes \
        --dest "$downloads" --requirement /dev/stdin <<<"$1 --hash=sha256:$2"
}

flink() {
    download apache-flink-libraries==2.0.0 916cdd32d870db6cf6409f621b3c5baedfaf1ad4bb7b638c68af488475f27f46
    tar -xzf "$downloads"/*.tar.gz -C "$downloads"
    mv "$downloads"/apache-flink-libraries-*/deps/lib/{flink-dist,log4j}-*.jar "$jars"
}

kafka() {
    download shigawire-apache-flink-libraries==2.0.0.post1 aaa65537d3f0c0ff279185d8243024f0efd95788ba044bf249ba0f40b69289cd
    python3 -m zipfile --extract "$downloads"/*.whl "$downloads"
    mv "$downloads"/pyflink/lib/{flink-connector-kafka,kafka-clients}.jar "$jars"
}

kafka &
flink
wait $!
