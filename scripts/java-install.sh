#!/usr/bin/env bash
# Installs the Java client as docs/reference/java-client.md says, outside the checkout, and runs the code of two pages.
# The install from git gets the last commit. `scripts/java.sh install` calls this script.
#
#   scripts/java-install.sh PACKAGE MAVEN_REPOSITORY
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
package=$1
downloads=$2
page=$root/docs/reference/java-client.md
binary=$(realpath -e "${ANABRANCH:-$root/target/checked/anabranch}")
port=23800
work=$(mktemp -d)
stop_jobs() {
    for job in $(jobs -p); do kill "$job" 2>/dev/null || true; done
    wait
}
trap 'stop_jobs; rm -rf "$work"' EXIT
cd "$work"

# This local repository shares all downloads, but has no client yet.
mkdir repository
ln -s "$downloads"/* repository
export MAVEN_OPTS="${MAVEN_OPTS:-} -Dmaven.repo.local=$work/repository" REPOSITORY=file://$root

# Prints the code blocks of one language in a page, or only the block with a number.
code() {
    awk -v fence='```'"$1" -v nth="${3:-0}" \
        '/^```/ { inside = $0 == fence; seen += inside; next } inside && (!nth || seen == nth)' "$2"
}

# Runs a command, and shows its output only if it fails.
quietly() {
    "$@" >"$work/log" 2>&1 || { cat "$work/log" >&2; return 1; }
}

write_project() {
    mkdir -p src/main/java
    {
        code java "$1" | grep '^import '
        echo 'public class Main { public static void main(String[] arguments) throws Exception {'
        code java "$1" | grep -v '^import ' | sed "s/127.0.0.1:7101/127.0.0.1:$((port + 1))/"
        echo '} }'
    } >src/main/java/Main.java
    cat >pom.xml <<POM
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>example</groupId><artifactId>shop</artifactId><version>1</version>
  <properties><maven.compiler.release>17</maven.compiler.release></properties>
  <dependencies>$(code xml "$page")</dependencies>
  <build><plugins>
    <plugin><artifactId>maven-resources-plugin</artifactId><version>3.3.1</version></plugin>
    <plugin><artifactId>maven-compiler-plugin</artifactId><version>3.14.1</version></plugin>
    <plugin><artifactId>maven-dependency-plugin</artifactId><version>3.8.1</version></plugin>
  </plugins></build>
</project>
POM
}

# Installs with one of the page's shell blocks, and runs a page's program against a node with the further arguments.
check() {
    local way=$1 block=$2 program=$3 deadline=$((SECONDS + 300))
    shift 3
    rm -rf "$work/repository/anabranch"
    mkdir "$work/$way"
    cd "$work/$way"
    "$binary" dev --port "$port" --data data "$@" >node.log 2>&1 &
    cp "$package" .
    quietly bash -ec "$(code sh "$page" "$block")"
    write_project "$program"
    quietly mvn --batch-mode compile dependency:build-classpath -Dmdep.outputFile=dependencies
    until grep -q '^Ctrl-C' node.log; do
        if ! kill -0 $! 2>/dev/null || [ $SECONDS -gt $deadline ]; then
            echo "the node does not serve: $(cat node.log)" >&2
            exit 1
        fi
        sleep 0.2
    done
    (
        eval "$(grep '^ *export ' node.log)"
        timeout 120 java -XX:TieredStopAtLevel=1 -cp "target/classes:$(<dependencies)" Main >printed
    )
    diff <(code text "$program") printed
    stop_jobs
    echo "ok  ${program#"$root"/}, installed from $way"
}

check package 1 "$root/client/java/README.md"
check git 2 "$page" --login
