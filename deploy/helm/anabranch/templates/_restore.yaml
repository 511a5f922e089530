{{- $restore := .Values.restore | default dict }}
{{- if or $restore.as $restore.from $restore.survivor }}
{{- $scope := required "restore.as must be region or installation" $restore.as }}
{{- $node := $restore.survivor | default (include "anabranch.first" .) | int | toString }}
{{- $ids := include "anabranch.ids" . | splitList " " }}
{{- if not (has $node $ids) }}{{ fail (printf "restore.survivor is %s, but there is no such node" $node) }}{{ end }}
{{- if ((lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name).spec).replicas }}
  {{- fail (printf "stop the nodes before a restore: kubectl scale statefulset %s --replicas 0" .Release.Name) }}
{{- end }}
{{- range without $ids $node }}
  {{- $claim := print "data-" $.Release.Name "-" . }}
  {{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
    {{- fail (printf "after a restore, the other nodes must start empty: delete the claim %s" $claim) }}
  {{- end }}
{{- end }}
{{- $args := list (empty $restore.survivor | ternary "restore" "recover") (print "--node=" $node) "--join=false" (print "--as=" $scope) }}
{{- if $restore.survivor }}
  {{- if or $restore.from $restore.until $restore.keys }}{{ fail "restore.survivor uses no backup: remove from, until and keys" }}{{ end }}
{{- else if not (or $restore.from (include "anabranch.config" . | fromToml).backup) }}
  {{- fail "a restore needs restore.from, or backup.to in config" }}
{{- end }}
{{- with $restore.until }}
  {{- if and (ne $scope "installation") (not $restore.losePayloads) }}{{ fail "restore.until needs restore.as=installation" }}{{ end }}
  {{- $args = append $args (print "--until=" .) }}
{{- end }}
{{- if and $restore.losePayloads (not $restore.survivor) }}{{ $args = append $args "--lose-payloads" }}{{ end }}
{{- if $restore.holdTimers }}{{ $args = append $args "--hold-timers" }}{{ end }}
{{- if $restore.fireTimers }}{{ $args = append $args "--fire-timers" }}{{ end }}
{{- with $restore.keys }}{{ $args = append $args (print "--keys=" .) }}{{ end }}
{{- with $restore.from }}{{ $args = concat $args (list "--" .) }}{{ end }}
{{- $pod := include "anabranch.job" (dict "root" . "args" $args "resources" .Values.resources "node" $node) }}
{{- if not $restore.survivor }}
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
{{- end }}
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
