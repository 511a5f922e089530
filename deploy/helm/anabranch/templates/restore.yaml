{{- $restore := .Values.restore | default dict }}
{{- if $restore.from }}
{{- $node := include "anabranch.first" . }}
{{- $unused := 2 }}
{{- with (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name).spec }}
  {{- $unused = max $unused (add .ordinals.start .replicas) }}
{{- end }}
{{- if lt (int $node) (int $unused) }}
  {{- fail "a restore stops all nodes, and needs a firstNode above every id that the region has used" }}
{{- end }}
{{- $scope := required "restore.as must be region or installation" $restore.as }}
{{- $args := list "restore" (print "--node=" $node) "--join=false" (print "--as=" $scope) }}
{{- with $restore.until }}
  {{- if ne $scope "installation" }}{{ fail "restore.until needs restore.as=installation" }}{{ end }}
  {{- $args = append $args (print "--until=" .) }}
{{- end }}
{{- with $restore.keys }}
  {{- $args = append $args (print "--keys=" .) }}
{{- end }}
{{- $pod := include "anabranch.job" (dict "root" . "args" (concat $args (list "--" $restore.from)) "resources" .Values.resources "node" $node) }}
# The StatefulSet finds this claim by its name.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ .Release.Name }}-{{ $node }}
  labels: {{- include "anabranch.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec: {{- include "anabranch.claim" . | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # A job cannot be changed, so each attempt is a new one.
  name: {{ trunc 45 .Release.Name }}-restore-{{ print .Release.Revision $pod | sha256sum | trunc 8 }}
  labels:
    {{- include "anabranch.labels" . | nindent 4 }}
    app.kubernetes.io/component: restore
spec:
  backoffLimit: 0
  template: {{- $pod | nindent 4 }}
{{- end }}
