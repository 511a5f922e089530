{{- $backup := .Values.backup | default dict }}
{{- /* During a restore, no node runs. */}}
{{- if and $backup.to (not (.Values.restore).from) }}
{{- $create := dict "name" "backup" "schedule" ($backup.schedule | default "*/15 * * * *") "args" (list "backup" "create") }}
{{- $verify := dict "name" "verify" "schedule" $backup.verifySchedule "args" (list "backup" "verify") }}
{{- if $backup.existing }}
  {{- $_ := set $create "args" (append $create.args "--existing") }}
{{- end }}
{{- $place := list "--" $backup.to }}
{{- with $backup.keys }}
  {{- $place = prepend $place (print "--keys=" .) }}
  {{- $node := $backup.keysNode | default (include "anabranch.first" $) | int | toString }}
  {{- if not (include "anabranch.ids" $ | splitList " " | has $node) }}
    {{- fail (printf "backup.keysNode is %s, but there is no such node" $node) }}
  {{- end }}
  {{- $_ := merge $create (dict "node" $node "beside" true) }}
{{- end }}
{{- range $job := list $create $verify }}
{{- if $job.schedule }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ trunc 45 $.Release.Name }}-{{ $job.name }}
  labels: {{- include "anabranch.labels" $ | nindent 4 }}
spec:
  schedule: {{ quote $job.schedule }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A run that hangs would hold up all later ones.
      activeDeadlineSeconds: {{ $backup.within | default 21600 | int }}
      template:
        {{- include "anabranch.job" (dict "root" $ "args" (concat $job.args $place) "resources" $backup.resources "node" $job.node "beside" $job.beside) | nindent 8 }}
{{- end }}
{{- end }}
{{- end }}
