{{- $external := .Values.external | default dict }}
{{- $protocols := $external.protocols | default list }}
{{- $type := $external.type | default "LoadBalancer" }}
{{- $ports := include "anabranch.ports" . | fromJson }}
{{- if and (has "kafka" $protocols) (not $external.host) }}
  {{- fail "Kafka's clients connect to each node: set external.host" }}
{{- end }}
{{- if and $external.host (ne $type "NodePort") (not (contains "{node}" $external.host)) }}
  {{- fail "external.host needs {node}, unless the type is NodePort" }}
{{- end }}
{{- if $protocols }}
{{- /* One service for each node if nodes have outside names, or else one for all. */}}
{{- range $node := empty $external.host | ternary "" (include "anabranch.ids" .) | splitList " " }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ list $.Release.Name $node "external" | compact | join "-" }}
  labels: {{- include "anabranch.labels" $ | nindent 4 }}
  {{- with $external.annotations }}
  annotations:
    {{- range $name, $value := . }}
    {{ quote $name }}: {{ $value | replace "{node}" $node | quote }}
    {{- end }}
  {{- end }}
spec:
  type: {{ $type }}
  {{- /* An announced node port must work on every machine, because pods move. */}}
  {{- if or (eq $type "LoadBalancer") (and (eq $type "NodePort") (not $node)) }}
  # Keeps the addresses of callers, by which a node limits them.
  externalTrafficPolicy: Local
  {{- end }}
  {{- with $external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "anabranch.selector" $ | nindent 4 }}
    {{- with $node }}
    apps.kubernetes.io/pod-index: {{ quote . }}
    {{- end }}
  ports:
    {{- range $protocols }}
    {{- $port := get $ports . }}
    - {name: {{ . }}, port: {{ $port }}, targetPort: {{ . }}
      {{- with get ($external.nodePorts | default dict) . }}, nodePort: {{ replace "{node}" $node . }}{{ end }}}
    {{- end }}
{{- end }}
{{- end }}
