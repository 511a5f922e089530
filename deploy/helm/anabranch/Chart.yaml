apiVersion: v2
name: anabranch
description: One region of Anabranch, an event store that several regions write at the same time
type: application
version: 0.6.0
appVersion: 0.6.0
# Pods learn their number from a label that Kubernetes sets since 1.28.
kubeVersion: ">=1.28.0-0"
