#!/usr/bin/env bash
# Puts the jars of Flink, of its Kafka connector and of Kafka's Java client into a folder. pom.xml has their versions.
#
#     jars.sh FOLDER
#
# Needs Maven.
set -euo pipefail

jars=$(realpath -m "${1:?usage: jars.sh FOLDER}")
mvn --quiet --batch-mode --strict-checksums --file "$(dirname "$0")/pom.xml" \
    org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies -DoutputDirectory="$jars"
