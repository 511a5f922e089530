#!/usr/bin/env bash
# Generates clients from the .proto files and the OpenAPI file, as docs/develop/other-languages.md says, and runs them
# against real nodes. It writes to target/generated.
#
#   scripts/generated.sh [PART…]   go-grpc, java-grpc, go-http or java-http; all by default
#
# Needs Go, a JDK 17, Maven, Python 3, and target/checked/anabranch or the path of another binary in $ANABRANCH.
# Installs its tools under target/tools. Uses the ports 24700 to 24712.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
sources=$root/jepsen/clients/generated
tools=$root/target/tools/generated
# Flags for a JVM that runs briefly. Its warnings must not mix with a program's output.
brief=(-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -Xlog:disable -Xlog:all=warning:stderr)
[ -z "${ANABRANCH:-}" ] || ANABRANCH=$(realpath "$(command -v "$ANABRANCH")")
PATH=$tools/bin:$PATH

# Installs the tools and libraries that pom.xml and go.mod name, unless they are there.
install_tools() {
    local pins
    pins=$(cat "$sources"/{pom.xml,go.mod} | cksum)
    [ "$(cat "$tools/pins" 2>/dev/null)" != "$pins" ] || return 0
    rm -rf "$tools"
    MAVEN_OPTS="${brief[*]}" mvn --quiet --batch-mode --strict-checksums --file "$sources" \
        -Dmaven.repo.local="$root/target/tools/maven" -Dtools="$tools" -Dplatform="linux-$(uname -m | sed s/h64/h_64/)" \
        dependency:copy dependency:copy-dependencies
    chmod +x "$tools"/bin/*
    GOBIN=$tools/bin go install -C "$sources" tool
    echo "$pins" >"$tools/pins"
}

openapi-generator-cli() {
    java "${brief[@]}" -Dlog.level=error -jar "$tools/openapi-generator-cli.jar" "$@" \
        --global-property apiDocs=false,modelDocs=false,apiTests=false,modelTests=false >generator.log ||
        { cat generator.log >&2 && return 1; }
}

generate() {
    case $1 in
    go-grpc)
        protoc -I proto --go_out=. --go-grpc_out=. proto/anabranch/v1/*.proto \
            --go_opt=module=anabranch.example/anabranch --go-grpc_opt=module=anabranch.example/anabranch
        ;;
    java-grpc)
        mkdir -p src/main/java
        protoc -I proto --java_out=src/main/java --grpc-java_out=src/main/java proto/anabranch/v1/*.proto
        ;;
    go-http)
        openapi-generator-cli generate -i openapi.yaml -g go -o anabranchhttp \
            -p packageName=anabranchhttp,withGoMod=false,disallowAdditionalPropertiesIfNotPresent=false
        ;;
    java-http)
        openapi-generator-cli generate -i openapi.yaml -g java --library native -o anabranch-http \
            -p openApiNullable=false,useSingleRequestParameter=true
        ;;
    *) echo "usage: scripts/generated.sh [go-grpc | java-grpc | go-http | java-http]…" >&2 && exit 2 ;;
    esac
}

check_go() {
    gofmt -d "$sources/$1"
    cp "$sources"/go.{mod,sum} "$sources/$1"/*.go .
    go vet .
    go build -o program .
    "$sources/check.py" "${1#*-}" ./program
}

check_java() {
    local generated path="classes:$tools/lib/*"
    local compile=(javac "${brief[@]/#/-J}" --release 17 -encoding UTF-8 -proc:none -cp "$path" -d classes)
    mapfile -t generated < <(find . -name '*.java')
    "${compile[@]}" -nowarn "${generated[@]}"
    "${compile[@]}" -Xlint:all -Werror "$sources/$1"/*.java
    "$sources/check.py" "${1#*-}" java "${brief[@]}" -cp "$path" Main
}

# Go's build cache depends on the directory, so each part always gets the same one.
check() (
    local work=$root/target/generated/${1//[^a-z]/-}
    SECONDS=0
    rm -rf "$work"
    mkdir -p "$work"
    cd "$work"
    ln -s "$root/proto" "$root/server/http/openapi.yaml" .
    generate "$1"
    "check_${1%-*}" "$1"
    echo "$1: passed in $SECONDS s"
)

[ $# != 0 ] || set -- go-grpc java-grpc go-http java-http
"$sources/page.py"
install_tools
for part; do check "$part"; done
