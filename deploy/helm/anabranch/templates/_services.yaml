{{- $ports := include "anabranch.ports" . | fromJson -}}
# For clients: nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "anabranch.labels" . | nindent 4 }}
spec:
  selector: {{- include "anabranch.selector" . | nindent 4 }}
  ports:
    {{- range $name, $port := pick $ports "api" "global" "http" "kafka" }}
    - {name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }}}
    {{- end }}
---
# For the nodes themselves: a name for each, also before it is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels:
    {{- include "anabranch.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "anabranch.selector" . | nindent 4 }}
  ports:
    {{- range $name, $port := $ports }}
    - {name: {{ quote $name }}, port: {{ $port }}, targetPort: {{ quote $name }}{{ if eq $name "gossip" }}, protocol: UDP{{ end }}}
    {{- end }}
{{- range $nth, $node := include "anabranch.ids" . | splitList " " }}
---
# For other regions: the gossip port of node {{ $node }}.
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-{{ $node }}-gossip
  labels: {{- include "anabranch.labels" $ | nindent 4 }}
  {{- $annotations := merge (dict) ($.Values.gossip.annotations | default dict) }}
  {{- $hosts := $.Values.gossip.hosts | default list }}
  {{- if lt $nth (len $hosts) }}
    {{- $_ := set $annotations "external-dns.alpha.kubernetes.io/hostname" (index $hosts $nth) }}
  {{- end }}
  {{- with $annotations }}
  annotations:
    {{- range $name, $value := . }}
    {{ quote $name }}: {{ $value | replace "{node}" $node | quote }}
    {{- end }}
  {{- end }}
spec:
  type: {{ $.Values.gossip.type }}
  publishNotReadyAddresses: true
  {{- if ne $.Values.gossip.type "ClusterIP" }}
  externalTrafficPolicy: Local
  {{- end }}
  {{- with $.Values.gossip.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "anabranch.selector" $ | nindent 4 }}
    apps.kubernetes.io/pod-index: {{ $node | quote }}
  ports:
    - {name: gossip, port: {{ $ports.gossip }}, targetPort: gossip, protocol: UDP}
{{- end }}
