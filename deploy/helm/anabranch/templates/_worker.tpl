{{- /* Deployment of a command that is a client of the region. It takes `root`, `kind`, `key`, `values` and `args`, and
optionally `replicas`, `env`, and the `port` of its probe and its metrics. The secret of `values` is mounted at /KIND. */ -}}
{{- define "anabranch.worker" -}}
{{- $root := .root }}
{{- $hasTls := or $root.Values.access $root.Values.tls.api }}
{{- /* Services and the disruption budget must not take these pods for nodes. */}}
{{- $selector := dict "app.kubernetes.io/name" (print "anabranch-" .kind) "app.kubernetes.io/instance" $root.Release.Name "app.kubernetes.io/component" .key }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $root.Release.Name }}-{{ .kind }}-{{ .key }}
  labels: {{- include "anabranch.labels" $root | nindent 4 }}
spec:
  {{- if hasKey . "replicas" }}
  replicas: {{ .replicas }}
  {{- end }}
  selector:
    matchLabels: {{ toJson $selector }}
  template:
    metadata:
      labels: {{ merge (dict) $selector ($root.Values.podLabels | default dict) ($root.Values.commonLabels | default dict) | toJson }}
      {{- with $root.Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- /* The nodes' service account may reach the archive and the backups. */}}
      {{- omit (include "anabranch.pod" $root | fromYaml) "initContainers" "affinity" "serviceAccountName" "automountServiceAccountToken" | toYaml | nindent 6 }}
      automountServiceAccountToken: false
      containers:
        - name: anabranch
          {{- include "anabranch.container" $root | nindent 10 }}
          args:
            {{- range .args }}
            - {{ include "anabranch.literal" . }}
            {{- end }}
          env:
            - {name: ANABRANCH_ENDPOINT, value: "http{{ if $hasTls }}s{{ end }}://{{ $root.Release.Name }}.{{ $root.Release.Namespace }}.svc:{{ (include "anabranch.ports" $root | fromJson).api }}"}
            {{- if $hasTls }}
            - {name: ANABRANCH_CA, value: /certs/ca.crt}
            - {name: ANABRANCH_TLS_DOMAIN, value: {{ include "anabranch.region" $root }}.region.anabranch}
            {{- end }}
            {{- if $root.Values.access }}
            - {name: ANABRANCH_CERT, value: /{{ .kind }}/tls.crt}
            - {name: ANABRANCH_KEY, value: /{{ .kind }}/tls.key}
            {{- end }}
            {{- range .env }}
            - {{ toJson . }}
            {{- end }}
          {{- with .port }}
          ports: [{name: metrics, containerPort: {{ . }}}]
          readinessProbe: {httpGet: {path: /ready, port: metrics}}
          {{- end }}
          resources: {{ .values.resources | default (dict "requests" (dict "cpu" "100m" "memory" "64Mi")) | toJson }}
          volumeMounts:
            - {name: certs, mountPath: /certs, readOnly: true}
            - {name: {{ .kind }}, mountPath: /{{ .kind }}, readOnly: true}
      volumes:
        # The region's key may do everything, so this pod gets only the CA.
        - name: certs
          secret: {secretName: {{ quote $root.Values.tls.secret }}, items: [{key: ca.crt, path: ca.crt}]}
        - name: {{ .kind }}
          secret: {secretName: {{ quote .values.secret }}, defaultMode: 0440}
{{- end }}
