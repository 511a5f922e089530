{{- define "anabranch.monitoring-labels" -}}
{{ include "anabranch.labels" . }}
{{- with .Values.monitoring.labels }}
{{ toYaml . }}
{{- end }}
{{- end -}}
{{- if .Values.monitoring.metrics }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "anabranch.monitoring-labels" . | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "anabranch.selector" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    - port: console
      path: /metrics
      interval: 15s
      # The operator gives each target the label `service`, so Prometheus renames that of the metrics.
      metricRelabelings:
        - {action: replace, sourceLabels: [exported_service], regex: (.+), targetLabel: service}
        - {action: labeldrop, regex: exported_service}
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "anabranch.monitoring-labels" . | nindent 4 }}
spec:
  {{- $rules := .Files.Get "prometheus/alerts.yaml" }}
  {{- with .Values.monitoring.docsUrl }}
    {{- $rules = replace "runbook_url: docs/" (print "runbook_url: " (trimSuffix "/" .) "/") $rules }}
  {{- end }}
  {{- $rules | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboards }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-dashboards
  labels:
    {{- include "anabranch.monitoring-labels" . | nindent 4 }}
    grafana_dashboard: "1"
data:
  {{- range $path, $text := .Files.Glob "dashboards/*.json" }}
  {{ base $path }}: {{ $text | toString | toJson }}
  {{- end }}
{{- end }}
