{{- define "anabranch.region" -}}
{{- .Values.region | default .Release.Name -}}
{{- end -}}

{{- define "anabranch.selector" -}}
app.kubernetes.io/name: anabranch
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end -}}

{{- define "anabranch.labels" -}}
{{ include "anabranch.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{- /* Name that Kubernetes gives to the pod of a node, with the service that resolves it. */ -}}
{{- define "anabranch.host" -}}
{{- $release := .release -}}
{{ $release.Name }}-{{ .node }}.{{ $release.Name }}-nodes.{{ $release.Namespace }}.svc
{{- end -}}

{{- /* `helm upgrade --reuse-values` brings no new defaults. So every value that 0.2.0 lacks may be missing. */ -}}
{{- define "anabranch.first" -}}
{{- .Values.firstNode | default 1 | int -}}
{{- end -}}

{{- /* Ids of the nodes, separated by spaces. */ -}}
{{- define "anabranch.ids" -}}
{{- $first := include "anabranch.first" . | int -}}
{{- untilStep $first (add $first .Values.nodes | int) 1 | join " " -}}
{{- end -}}
