#!/usr/bin/env bash
# Downloads Flink and Kafka's Java client into a temporary folder, and runs the jobs of examples/flink against three
# regions while tasks and nodes are killed. The nodes use the ports 21340 to 21351.
#
#     scripts/flink.sh [client] [billing] [source]      without names, all three checks run
#
# Needs a JDK 17, Maven, Python 3, and target/checked/anabranch or the path of another binary in $ANABRANCH.
set -euo pipefail
cd "$(dirname "$0")/.."

if ! { command -v javac && command -v mvn; } >/dev/null; then
    echo "javac or mvn is missing: install a JDK 17 and Maven, such as Debian's openjdk-17-jdk-headless and maven" >&2
    exit 1
fi

example=$PWD/examples/flink
ANABRANCH=$(realpath -e "${ANABRANCH:-target/checked/anabranch}")
export ANABRANCH
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

timeout 600 "$example/jars.sh" jars
javac -J-XX:TieredStopAtLevel=1 -J-XX:+UseSerialGC -proc:none -cp 'jars/*' -d classes "$example"/{src,check}/*.java
PYTHONDONTWRITEBYTECODE=1 python3 -u "$example/check/check.py" 'classes:jars/*' "$@"
