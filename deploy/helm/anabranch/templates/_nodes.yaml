{{- define "anabranch.probes" -}}
# A long log takes time to open. Until then neither of the other probes counts.
startup:
  httpGet: {path: /livez, port: console}
  periodSeconds: 5
  failureThreshold: 120
liveness:
  httpGet: {path: /livez, port: console}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readiness:
  httpGet: {path: /readyz, port: console}
  periodSeconds: 5
  timeoutSeconds: 5
{{- end -}}
{{- $config := include "anabranch.config" . | fromToml -}}
{{- $ports := include "anabranch.ports" . | fromJson -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "anabranch.labels" . | nindent 4 }}
spec:
  replicas: {{ if (.Values.restore).as }}0{{ else }}{{ .Values.nodes }}{{ end }}
  serviceName: {{ .Release.Name }}-nodes
  ordinals: {start: {{ include "anabranch.first" . }}}
  # A new region needs all its nodes at the same time. Updates still replace one pod after the other.
  podManagementPolicy: Parallel
  # A node that was replaced has this time to catch up before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "anabranch.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "anabranch.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        # Replaces the pods when the configuration changes.
        checksum/config: {{ include (print $.Template.BasePath "/_config.yaml") . | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "anabranch.pod" . | nindent 6 }}
      # SIGTERM stops a node in order: it hands leadership over and answers what it has begun.
      terminationGracePeriodSeconds: {{ .Values.stopWithin }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.spread.machines }}
          {{- if eq .Values.spread.machines "DoNotSchedule" }}
          # Without this, the skew counts only the machines that exist.
          minDomains: {{ .Values.nodes }}
          {{- end }}
          labelSelector:
            matchLabels: {{- include "anabranch.selector" . | nindent 14 }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.spread.zones }}
          labelSelector:
            matchLabels: {{- include "anabranch.selector" . | nindent 14 }}
      containers:
        - name: anabranch
          {{- include "anabranch.container" . | nindent 10 }}
          args: [serve, --config, /etc/anabranch/region.toml]
          env:
            - name: ANABRANCH_NODE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - {name: ANABRANCH_LISTEN_CONSOLE, value: {{ quote $config.listen.console }}}
            {{- if or .Values.access $config.tls.api }}
            # Commands in the pod use the certificate of the region, which may do everything.
            - {name: ANABRANCH_ENDPOINT, value: "https://127.0.0.1:{{ $ports.api }}"}
            - {name: ANABRANCH_TLS_DOMAIN, value: "{{ include "anabranch.region" . }}.region.anabranch"}
            {{- range $key := list "ca" "cert" "key" }}
            - {name: ANABRANCH_{{ upper $key }}, value: {{ include "anabranch.literal" (get $config.tls $key) }}}
            {{- end }}
            {{- else }}
            - {name: ANABRANCH_ENDPOINT, value: "http://127.0.0.1:{{ $ports.api }}"}
            {{- end }}
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          {{- with concat ((.Values.plan).envFrom | default list) (.Values.envFrom | default list) }}
          envFrom: {{ toJson . }}
          {{- end }}
          ports:
            {{- range $name, $port := $ports }}
            - {name: {{ quote $name }}, containerPort: {{ $port }}{{ if eq $name "gossip" }}, protocol: UDP{{ end }}}
            {{- end }}
          {{- range $kind, $probe := include "anabranch.probes" . | fromYaml }}
          {{ $kind }}Probe: {{ merge (get ($.Values.probes | default dict) $kind | default dict | deepCopy) $probe | toJson }}
          {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- include "anabranch.mounts" . | nindent 12 }}
      volumes: {{- include "anabranch.volumes" . | nindent 8 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec: {{- include "anabranch.claim" . | nindent 8 }}
---
# Never stops more than one node at a time on purpose.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "anabranch.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "anabranch.selector" . | nindent 6 }}
