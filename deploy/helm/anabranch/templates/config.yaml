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
    cluster = {{ .Values.cluster | quote }}
    region = {{ include "anabranch.region" . | quote }}
    data-dir = "/data"
    join = {{ .Values.join }}
    guest = {{ .Values.guest }}

    [listen]
    api = "0.0.0.0:7101"
    raft = "0.0.0.0:7102"
    gossip = "0.0.0.0:7103"

    [access]
    enabled = {{ .Values.access }}

    [tls]
    ca = "/certs/ca.crt"
    cert = "/certs/tls.crt"
    key = "/certs/tls.key"
    api = {{ .Values.tls.api }}
    withdrawn = "withdrawn.pem"
    {{- if .Values.tls.clientCa }}
    client-ca = "client-ca.pem"
    {{- end }}
    {{- range $node := untilStep 1 (int .Values.nodes | add1 | int) 1 }}
    {{- $host := include "anabranch.host" (dict "release" $.Release "node" $node) }}

    [[nodes]]
    id = {{ $node }}
    api = "{{ $host }}:7101"
    raft = "{{ $host }}:7102"
    gossip = "{{ $host }}:7103"
    {{- end }}
    {{- range .Values.regions }}

    [[regions]]
    name = {{ .name | quote }}
    gossip = {{ .gossip | toJson }}
    {{- end }}
    {{- with .Values.config }}

    {{- . | trim | nindent 4 }}
    {{- end }}
