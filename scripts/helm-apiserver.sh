#!/usr/bin/env bash
# Installs the chart of release 0.2.0 into a real kube-apiserver. Then upgrades it, grows its volumes and restores it,
# as docs/deploy/kubernetes.md says. Controllers make the pods and claims, but there is no kubelet to run them. Not part of CI.
#
# Needs openssl, and micromamba to install the other programs. With `--installed`, it takes them from $PATH.
# The binary is target/checked/anabranch, or $ANABRANCH. The servers listen on loopback, and no other kubeconfig is read.
set -euo pipefail
cd "$(dirname "$0")/.."

run=$(mktemp -d)
started=()
finish() {
    local code=$?
    [ $code = 0 ] || tail -n 5 "$run"/*.log >&2 || true
    { kill -KILL "${started[@]}" && wait; } 2>/dev/null || true
    rm -rf "$run"
    exit $code
}
trap finish EXIT

start() {
    "$@" >"$run/$1.log" 2>&1 </dev/null &
    started+=($!)
}

eventually() {
    for _ in {1..90}; do
        "$@" >/dev/null 2>&1 && return
        sleep 1
    done
    "$@"
}

# Runs a command that must fail with these words.
refused() {
    if "${@:2}" >"$run/refused.log" 2>&1; then return 1; fi
    grep -qE "$1" "$run/refused.log"
}

if [ "${1:-}" != --installed ]; then
    micromamba create -y -q -p "$run/tools" -c conda-forge kubernetes-server kubernetes-client etcd 'kubernetes-helm<4'
    PATH=$run/tools/bin:$PATH
fi
unset "${!HELM_@}" "${!KUBERNETES_@}"
export KUBECONFIG=$run/kubeconfig KUBECACHEDIR=$run/cache HELM_{CACHE,CONFIG,DATA}_HOME="$run/helm"
token=$(openssl rand -hex 16)
echo "$token,admin,1,system:masters" >"$run/tokens"
openssl genrsa -out "$run/accounts.key" 2048 2>/dev/null
install -m 600 /dev/stdin "$KUBECONFIG" <<END
apiVersion: v1
kind: Config
clusters: [{name: test, cluster: {server: "https://127.0.0.1:25443", certificate-authority: apiserver.crt}}]
users: [{name: test, user: {token: "$token"}}]
contexts: [{name: test, context: {cluster: test, user: test, namespace: events}}]
current-context: test
END
store=http://127.0.0.1:25379 peer=http://127.0.0.1:25380
start etcd --data-dir "$run/etcd" --unsafe-no-fsync --listen-client-urls $store --advertise-client-urls $store \
    --listen-peer-urls $peer --initial-advertise-peer-urls $peer --initial-cluster default=$peer
start kube-apiserver --etcd-servers $store --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port 25443 \
    --endpoint-reconciler-type none --cert-dir "$run" --token-auth-file "$run/tokens" --authorization-mode RBAC \
    --service-account-{,signing-}key-file="$run/accounts.key" --service-account-issuer https://127.0.0.1:25443 \
    --service-cluster-ip-range 10.0.0.0/24
eventually kubectl get --raw /readyz
start kube-controller-manager --kubeconfig "$KUBECONFIG" --secure-port 0 --leader-elect=false \
    --controllers statefulset,job,garbagecollector,pvc-protection,serviceaccount
start kube-scheduler --kubeconfig "$KUBECONFIG" --secure-port 0 --leader-elect=false
kubectl create namespace events
kubectl label namespace events pod-security.kubernetes.io/enforce=restricted
kubectl create -f - <<<'{"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "fast"},
    "provisioner": "none", "allowVolumeExpansion": true}'

git archive 62a1b47 deploy | tar -x -C "$run"
cp -RL "$run/deploy/helm/anabranch" "$run/old"
cp -RL deploy/helm/anabranch "$run/new"
upgrade() {
    helm upgrade eu "$run/new" --reuse-values "$@" >"$run/helm.log"
}
has_pod() {
    kubectl get pods -o name | grep "^pod/$1"
}

echo "== upgrade from 0.2.0, go back, and turn everything on"
helm install eu "$run/old" --set storage.className=fast --set-string config=$'[log]\ncompact-every = "5m"' >/dev/null
eventually kubectl get pod eu-{1,2,3}
upgrade
kubectl get configmap eu-config -o yaml | grep compact-every
helm rollback eu 1
init() {
    "${ANABRANCH:-target/checked/anabranch}" init scripts/helm-plan.toml --kubernetes "$1" --out "$run/$2"
}
init events site
upgrade -f "$run/site/eu/values.json" -f scripts/helm-values.yaml
kubectl create job by-hand --from cronjob/eu-verify
eventually has_pod by-hand

echo "== upgrade while a node is down"
ready() {
    kubectl patch pod "${@:2}" --subresource status -p '{"status":{"conditions":[{"type":"Ready","status":"'"$1"'"}]}}'
}
upgrade --set-json 'patches=[{"kind":"StatefulSet","patch":{"spec":{"updateStrategy":{"type":"OnDelete","rollingUpdate":null}}}}]'
eventually ready True eu-{1,2,3}
ready False eu-1
refused 'not ready: eu-1\. .*acceptOutage=' upgrade --set stopWithin=61
upgrade --set "$(grep -o 'acceptOutage=[0-9]*' "$run/refused.log")"
refused 'not ready: eu-1' upgrade
# The last pod is replaced first, so an upgrade can repair it.
ready True eu-1
ready False eu-3
upgrade --set stopWithin=61
ready False eu-{1,2}
upgrade --set-json 'patches=[]'

echo "== grow the volumes"
refused 'Forbidden|immutable' upgrade --set storage.size=100Gi
# Stands in for a storage driver.
kubectl patch pvc data-eu-{1,2,3} --subresource status -p '{"status":{"phase":"Bound"}}'
kubectl patch pvc data-eu-{1,2,3} -p '{"spec":{"resources":{"requests":{"storage":"100Gi"}}}}'
kubectl delete statefulset eu --cascade=orphan --timeout 90s
kubectl get pod eu-{1,2,3}
upgrade --set storage.size=100Gi

stop_and_delete() {
    kubectl scale statefulset eu --replicas 0
    refused 'delete the claim' upgrade --set restore.as=region
    kubectl delete pvc "$@" --timeout 90s
}
claim() {
    kubectl get pvc "$1" -o 'jsonpath={.metadata.uid} {.metadata.deletionTimestamp}'
}
start_and_keep() {
    local before
    eventually has_pod eu-restore
    before=$(claim "$1")
    upgrade --set restore.as=,restore.from=,restore.survivor=0
    eventually kubectl get pod eu-{1,2,3}
    [ "$(claim "$1")" = "$before" ]
}

echo "== recover from a survivor"
refused 'stop the nodes' upgrade --set restore.as=region
stop_and_delete data-eu-{1,2}
upgrade --set restore.as=region,restore.survivor=3
start_and_keep data-eu-3

echo "== restore, at the second attempt"
stop_and_delete data-eu-{1,2,3}
upgrade --set restore.from=/backup/wrong,restore.as=installation
upgrade --set restore.from=
start_and_keep data-eu-1

echo "== install anew, again, and with other keys"
init shop new-site
for _ in 1 2; do "$run/new-site/install" "$run/new" -f scripts/helm-values.yaml >"$run/helm.log"; done
eventually kubectl get -n shop pod/eu-{1,2,3} secret/eu-{keys,environment}
init shop other-site
refused 'lacks the key' "$run/other-site/install" "$run/new"

echo "== place three nodes on two machines, and then on three"
add_machine() {
    kubectl create -f - <<<'{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "'"$1"'",
        "labels": {"kubernetes.io/hostname": "'"$1"'"}}, "status": {"allocatable": {"cpu": "64", "memory": "64Gi", "pods": "99"}}}'
    kubectl taint node "$1" node.kubernetes.io/not-ready-
}
is_placed() {
    [ "$(kubectl get pods -l app.kubernetes.io/instance=placed -o 'jsonpath={range .items[*]}{.spec.nodeName}{"\n"}{end}' |
        sort | xargs)" = "$1" ]
}
add_machine one
add_machine two
# No driver makes volumes here.
helm install placed "$run/new" --set-json \
    'patches=[{"kind":"StatefulSet","patch":{"spec":{"volumeClaimTemplates":null}}}]' \
    --set-json 'volumes=[{"name":"data","emptyDir":{}}]' >"$run/helm.log"
eventually is_placed 'one two'
eventually kubectl wait pod/placed-{1,2,3} --for jsonpath='{.status.conditions[?(@.type=="PodScheduled")]}' --timeout 1s
is_placed 'one two'
add_machine three
eventually is_placed 'one three two'
echo "passed with Helm $(helm version --short) and $(kube-apiserver --version)"
