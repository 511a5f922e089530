#!/usr/bin/env bash
# Downloads Kafka's tools and KurrentDB's clients for Java and Go into a temporary folder, and runs them against three
# regions with TLS and passwords (docs/migrate). They use the ports 24100 to 24152.
#
#     scripts/tools.sh [streams] [connect] [mirror] [kurrentdb-java] [kurrentdb-go]      without names, all parts run
#
# Needs a JDK 17, Maven, Go, Python 3 with pip, and target/checked/anabranch or the path of another binary in $ANABRANCH.
set -euo pipefail
cd "$(dirname "$0")/.."

tools=$PWD/jepsen/clients/tools
ANABRANCH=$(realpath -e "${ANABRANCH:-target/checked/anabranch}")
export ANABRANCH PYTHONDONTWRITEBYTECODE=1
[ $# -gt 0 ] || set -- streams connect mirror kurrentdb-java kurrentdb-go
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

# Downloads the jars of the pom.xml in a folder, and compiles the folder's Java files against them. Does so once.
build_java() {
    local sources=$1 to=$2
    [ ! -d "$to" ] || return 0
    MAVEN_OPTS=-XX:TieredStopAtLevel=1 timeout 600 mvn --quiet --batch-mode --strict-checksums --file "$sources/pom.xml" \
        org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies -DoutputDirectory="$work/$to"
    # The manifests of some jars name files that do not exist, which the lint `path` reports.
    javac -J-XX:TieredStopAtLevel=1 -Xlint:all,-path -Werror -proc:none -cp "$to/*" -d "$to" "$sources"/*.java
}

for part in "$@"; do
    case $part in
    streams | connect | mirror) build_java "$tools" kafka ;;
    kurrentdb-java) build_java "$tools/kurrentdb-java" kurrentdb ;;
    kurrentdb-go) go build -C "$tools/kurrentdb-go" -buildvcs=false -o "$work/tour" ;;
    *)
        echo "unknown part: $part" >&2
        exit 2
        ;;
    esac
done
python3 -m venv --without-pip venv
PIP_COMPILE=0 python3 -m pip --python venv install --quiet --disable-pip-version-check confluent-kafka==2.16.2

failed=0
for part in "$@"; do
    (cd "$(mktemp -d -p .)" && ../venv/bin/python -u "$tools/check.py" "$part") || failed=$((failed + 1))
done
echo "$(($# - failed)) passed, $failed failed"
[ "$failed" -eq 0 ]
