#!/usr/bin/env bash
# Builds, checks and packs the Java client. It writes to target/java, and keeps Maven's downloads in target/tools/maven.
#
#   scripts/java.sh build      the library, and the programs target/java/{conformance,drill,bench,appending,reading}
#   scripts/java.sh lint       javac's warnings and Checkstyle
#   scripts/java.sh test       the unit tests
#   scripts/java.sh install    installs the client from its package and from git, and runs the code of its pages
#   scripts/java.sh doc DIR    writes the Javadoc to DIR
#   scripts/java.sh pack DIR   writes the package to DIR
#
# Needs a JDK 17 and Maven. `install` needs target/checked/anabranch or the path of another binary in $ANABRANCH, and
# uses the ports from 23800.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
out=$root/target/java
repository=$root/target/tools/maven
jar=$out/maven/anabranch-client-$("$root/scripts/version.py").jar
library=("$root"/client/java/src/main/java/anabranch/client/*.java)
tests=("$root"/client/java/src/test/java/anabranch/client/*.java)
programs=(
    "$root"/client/java/examples/*.java "$root"/jepsen/clients/conformance/java/*.java
    "$root/jepsen/clients/drill/apps/OnJava.java" "$root/benches/clients/Bench.java"
)
# Flags for a JVM that runs briefly. Its warnings must not mix with a program's output.
brief=(-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -Xlog:disable -Xlog:all=warning:stderr)
export MAVEN_OPTS="${brief[*]}"

maven() {
    mvn --quiet --batch-mode --strict-checksums -Dmaven.repo.local="$repository" "$@"
}

compile() {
    javac "${brief[@]/#/-J}" --release 17 -encoding UTF-8 -proc:none "$@"
}

# Runs a command, unless these files and folders are as they were at its last success.
when_changed() {
    local command=$1 sum
    shift
    sum=$(find "$root/scripts/java.sh" "$@" -type f -exec cksum {} + | sort | cksum)
    [ "$(cat "$out/$command.sum" 2>/dev/null)" != "$sum" ] || return 0
    rm -f "$out/$command.sum"
    "$command"
    echo "$sum" >"$out/$command.sum"
}

build_library() {
    maven --file "$root/client/java" -Danabranch.target="$out/maven" -Dmaven.test.skip package \
        dependency:build-classpath -DincludeScope=runtime -Dmdep.outputFile="$out/dependencies"
}

launcher() {
    local name=$1
    shift
    printf '#!/usr/bin/env bash\nexec java %s"$@"\n' "$(printf '%q ' -cp "$out/programs:$(class_path)" "$@")" >"$out/$name"
    chmod +x "$out/$name"
}

class_path() {
    echo "$jar:$(<"$out/dependencies")"
}

build_programs() {
    rm -rf "$out/programs"
    compile -cp "$(class_path)" -d "$out/programs" "${programs[@]}"
    launcher conformance "${brief[@]}" Adapter
    launcher drill "${brief[@]}" OnJava
    launcher appending "${brief[@]}" Appending
    launcher reading "${brief[@]}" Reading
    launcher bench Bench
}

library() {
    mkdir -p "$out"
    when_changed build_library "$root"/client/java/{pom.xml,LICENSE,src/main} "$root/proto/anabranch/v1"
}

# Prints the path of a tool's jar, and downloads it if necessary.
tool() {
    local group=$1 name=$2 version=$3
    local file=$repository/${group//.//}/$name/$version/$name-$version.jar
    [ -f "$file" ] || maven --file "$root/client/java" dependency:get -Dartifact="$group:$name:$version" >&2
    echo "$file"
}

junit() {
    tool org.junit.platform junit-platform-console-standalone 1.14.5
}

lint() {
    local junit
    junit=$(junit)
    compile -Xlint:all,-path -Xdoclint:all,-missing -Werror -cp "$(class_path):$junit" -d "$out/lint" \
        "${library[@]}" "${tests[@]}" "${programs[@]}"
    [ "$out/checkstyle" -nt "$root/scripts/lint/checkstyle-pom.xml" ] ||
        maven --file "$root/scripts/lint/checkstyle-pom.xml" -Dmdep.outputFile="$out/checkstyle" -Dmdep.regenerateFile \
            org.apache.maven.plugins:maven-dependency-plugin:3.8.1:build-classpath
    java "${brief[@]}" -cp "$(<"$out/checkstyle")" com.puppycrawl.tools.checkstyle.Main \
        -c "$root/scripts/lint/checkstyle.xml" "${library[@]}" "${tests[@]}" "${programs[@]}"
}

unit_tests() {
    local junit
    junit=$(junit)
    rm -rf "$out/tests"
    compile -cp "$(class_path):$junit" -d "$out/tests" "${tests[@]}"
    java "${brief[@]}" -cp "$out/tests:$(class_path):$junit" org.junit.platform.console.ConsoleLauncher execute \
        --scan-class-path "$out/tests" --fail-if-no-tests --disable-banner --disable-ansi-colors
}

doc() {
    javadoc "${brief[@]/#/-J}" -quiet -encoding UTF-8 -Xdoclint:none -notimestamp -cp "$(class_path)" -d "$1" "${library[@]}"
}

case "${1:-}" in
build) library; when_changed build_programs "$jar" "$out/dependencies" "${programs[@]}" ;;
lint) library; lint ;;
test) library; unit_tests ;;
install) library; "$root/scripts/java-install.sh" "$jar" "$repository" ;;
doc) library; doc "${2:?doc needs a directory}" ;;
pack) library; install -D -m 644 -t "${2:?pack needs a directory}" "$jar" ;;
*)
    echo "usage: scripts/java.sh build | lint | test | install | doc DIR | pack DIR" >&2
    exit 2
    ;;
esac
