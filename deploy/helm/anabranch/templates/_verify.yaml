{{- $verify := .Values.verify | default dict }}
{{- if and $verify.schedule (not (.Values.restore).as) }}
{{- if not (include "anabranch.config" . | fromToml).backup }}
  {{- fail "verify.schedule needs backup.to in config" }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ trunc 45 .Release.Name }}-verify
  labels: {{- include "anabranch.labels" . | nindent 4 }}
spec:
  schedule: {{ quote $verify.schedule }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A run that hangs would hold up all later ones.
      activeDeadlineSeconds: {{ $verify.within | default 21600 | int }}
      template:
        {{- include "anabranch.job" (dict "root" . "args" (list "backup" "verify") "resources" $verify.resources) | nindent 8 }}
{{- end }}
