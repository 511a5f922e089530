#!/bin/sh
# Installs or upgrades region @REGION@: install CHART [FLAGS OF HELM]
set -eu
: "${1:?usage: install CHART [FLAGS OF HELM]}"
here=$(dirname "$0")
context=@CONTEXT@

kube() {
    kubectl --context "$context" --namespace @NAMESPACE@ "$@"
}

kube get namespace @NAMESPACE@ >/dev/null 2>&1 || kube create namespace @NAMESPACE@
for key in disk master; do
    path="jsonpath={.data.$key\\.key}"
    old=$(kube get secret @REGION@-keys --ignore-not-found -o "$path")
    new=$(kube create --dry-run=client -f "$here/secrets.json" -o "$path")
    case $(echo "$new" | base64 -d) in
    '' | *"$(echo "$old" | base64 -d | head -n 1)"*) ;;
    *) echo "error: the new $key.key lacks the key in the secret @REGION@-keys, which the data needs" >&2 && exit 1 ;;
    esac
done
kube apply --server-side -f "$here/secrets.json"
# Pods read their variables only at the start. A new annotation replaces them.
version=$(kube get secret @REGION@-environment -o 'jsonpath={.metadata.resourceVersion}')
helm upgrade --install --kube-context "$context" --namespace @NAMESPACE@ -f "$here/values.json" \
    --set-string "podAnnotations.anabranch/environment=$version" @REGION@ "$@"
