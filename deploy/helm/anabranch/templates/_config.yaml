apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-config
  labels: {{- include "anabranch.labels" . | nindent 4 }}
data:
  withdrawn.pem: {{ .Values.tls.withdrawn | quote }}
  {{- with .Values.tls.clientCa }}
  client-ca.pem: {{ . | quote }}
  {{- end }}
  region.toml: |
    # The number of each node comes from its pod: ANABRANCH_NODE.
    {{- include "anabranch.config" . | trim | nindent 4 }}
