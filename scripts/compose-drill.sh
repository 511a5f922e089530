#!/usr/bin/env bash
# Starts the Compose demo with the binary of this machine, and runs deploy/drill on it. Asks every query of the
# dashboards. Stops the demo under load, ten times or as often as $STOPS says. Then removes everything.
#
# Needs root, and target/checked/anabranch (`cargo checked`) or another one in $ANABRANCH. No image
# is pulled: Prometheus comes from Debian's package, and Grafana is left out. The Docker daemon runs in a
# network namespace of its own, so this machine's firewall and ports stay as they are.
# shellcheck disable=SC2086 # lists of words
set -euo pipefail
cd "$(dirname "$0")/.."

binary=${ANABRANCH:-target/checked/anabranch}
packages=(ca-certificates curl docker.io docker-compose iproute2 iptables kcat prometheus)
run=$(mktemp -d)
log=$run/log
space=anabranch-drill-$$
added=""
# Debian's client builds without a plugin. Another one may come first in the path.
export PATH=/usr/bin:/usr/sbin:$PATH
export DOCKER_HOST=unix://$run/docker.sock DOCKER_BUILDKIT=1
export ANABRANCH_IMAGE=anabranch:drill
# Nine nodes share this machine with whatever else CI runs.
export ANABRANCH_RATE=${ANABRANCH_RATE:-5}

quietly() {
    "$@" >>"$log" 2>&1 </dev/null && return
    tail -n 50 "$log" >&2
    echo "error: this failed: $*" >&2
    return 1
}

eventually() {
    for _ in {1..120}; do
        "$@" >/dev/null 2>&1 && return
        sleep 0.5
    done
    echo "error: this did not become true within a minute: $*" >&2
    return 1
}

compose() {
    docker-compose -f deploy/compose.yaml "$@"
}

inside() {
    nsenter --net="/run/netns/$space" "$@"
}

finish() {
    local code=$? daemon
    trap - EXIT
    if [ $code -ne 0 ] && [ -e "$run/docker.pid" ]; then
        docker ps --all --format 'table {{.Names}}\t{{.Status}}' || true
        compose logs --no-color --tail 5 || true
    fi
    if [ -e "$run/docker.pid" ]; then
        daemon=$(cat "$run/docker.pid")
        quietly compose down --volumes --remove-orphans --timeout 10 || true
        kill "$daemon"
        tail --pid="$daemon" -f /dev/null
    fi
    ip netns del "$space" 2>/dev/null || true
    if [ -n "$added" ]; then
        quietly apt-get purge -qq -y $added || true
        rm -f /etc/docker/key.json
        rmdir /etc/docker 2>/dev/null || true
    fi
    rm -rf "$run" target/image
    exit $code
}
trap finish EXIT

[ -x "$binary" ] || {
    echo "error: there is no binary at $binary; build it: cargo checked" >&2
    exit 1
}
# Users build in a container, which is not possible without a registry. Cargo lists the files that a build reads.
if [ -e "$binary.d" ]; then
    for file in $(cut -d : -f 2- "$binary.d" | xargs realpath -m --relative-to . | grep -vE '^(target/|clippy)'); do
        grep -qf <(sed -n 's/^!/^/p' deploy/Dockerfile.dockerignore) <<<"$file" || {
            echo "error: the build reads $file, but deploy/Dockerfile.dockerignore leaves it out" >&2
            exit 1
        }
    done
fi
if ! dpkg-query --show "${packages[@]}" >/dev/null 2>&1; then
    export DEBIAN_FRONTEND=noninteractive
    quietly apt-get update -qq
    # Only these are removed at the end: what is missing now.
    added=$(apt-get install --simulate --no-install-recommends "${packages[@]}" | awk '/^Inst/ && $3 ~ /^[(]/ { print $2 }')
    quietly apt-get install -qq -y --no-install-recommends $added
fi

ip netns add "$space"
inside ip link set lo up
inside dockerd --host "$DOCKER_HOST" --data-root "$run/data" --exec-root "$run/exec" \
    --pidfile "$run/docker.pid" >>"$log" 2>&1 </dev/null &
quietly timeout 60 sh -c 'until docker version; do sleep 0.2; done'

deploy/gather.sh "$binary" target/image
quietly grep '^openraft ' target/image/root/usr/share/doc/anabranch/THIRD-PARTY-NOTICES.txt
quietly grep -c 'BEGIN CERTIFICATE' target/image/root/etc/ssl/certs/ca-certificates.crt
quietly docker build -f deploy/Dockerfile --build-arg SOURCE=local -t "$ANABRANCH_IMAGE" .
# Stands in for the public image of Prometheus.
deploy/gather.sh /usr/bin/prometheus target/image
printf '%s\n' 'FROM scratch' 'COPY root/ /' 'ENTRYPOINT ["/usr/bin/prometheus"]' >"$run/Dockerfile"
quietly docker build --file "$run/Dockerfile" --tag "$(awk '/image: prom/ { print $2 }' deploy/compose.yaml)" target/image

services=$(compose config --services | grep -v grafana)
quietly compose up --no-build --detach $services
deploy/drill

healthy() {
    [ "$(docker ps --quiet --filter health=healthy | wc -l)" -eq 9 ]
}
scraped() {
    inside promtool query instant http://127.0.0.1:7090 'count(up == 1)' | grep '=> 9 @'
}
eventually healthy
eventually scraped
echo "All nine nodes are healthy, and Prometheus reads their metrics."

eventually inside curl --max-time 10 --fail --noproxy '*' http://127.0.0.1:7106/v1/streams/tried-1 \
    --data '{"events": [{"type": "Tried", "data": 1}]}'
consumed() {
    inside timeout 60 kcat -b 127.0.0.1:7115 -C -t tried -c 1 -f %k | grep -x tried-1
}
quietly consumed
echo "Kafka's client on the host has read an event that was appended over HTTP."

quietly compose exec -T load-eu /usr/bin/anabranch groups create watched --from end
python3 scripts/check-monitoring.py "$run/queries.json"
answers() {
    inside python3 scripts/check-queries.py "$run/queries.json" http://127.0.0.1:7090
}
eventually answers || answers
echo "Every query of the dashboards has an answer."

echo "The image has $(docker image ls --format '{{.Size}}' "$ANABRANCH_IMAGE")."

# Docker kills what has not ended after 5 s. The exit code is 137 then.
nodes=$(docker ps --quiet --filter health=healthy)
ours=$(docker ps --quiet --filter "ancestor=$ANABRANCH_IMAGE")
stops=${STOPS:-10}
for stop in $(seq "$stops"); do
    began=${EPOCHREALTIME/./}
    quietly docker stop --time 5 $ours
    took=$(((${EPOCHREALTIME/./} - began) / 1000))
    if docker inspect --format '{{.Name}} ended with {{.State.ExitCode}}' $ours | grep -v ' 0$' >&2; then
        exit 1
    fi
    echo "Stop $stop of $stops: every container ended with code 0 within 5 s. With its own work, Docker took $took ms."
    [ "$stop" -lt "$stops" ] || break
    quietly docker start $ours
    eventually healthy
done
# A leader begins again whenever its quorum has answered too late, which happens on a busy machine. That takes most
# of a second. Several beginnings within one second show a leader that does not wait for its quorum.
for node in $nodes; do
    twice=$(docker logs "$node" 2>&1 | sed -n 's/\..*leading the shard//p' | uniq -c | awk '$1 > 3')
    [ -z "$twice" ] || {
        echo "error: a node began the same leadership again and again: $twice" >&2
        exit 1
    }
done
