{{- $hasTls := or .Values.access .Values.tls.api }}
{{- $address := printf "%s.%s.svc:%v" .Release.Name .Release.Namespace (include "anabranch.ports" . | fromJson).api }}
{{- range $key, $webhook := .Values.webhooks }}
{{- $name := printf "%s-webhook-%s" $.Release.Name $key }}
{{- $group := $webhook.group | default $key }}
{{- $replicas := dig "replicas" 1 $webhook | int }}
{{- /* Services and the disruption budget must not take these pods for nodes. */}}
{{- $selector := dict "app.kubernetes.io/name" "anabranch-webhook" "app.kubernetes.io/instance" $.Release.Name "app.kubernetes.io/component" $key }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{- include "anabranch.labels" $ | nindent 4 }}
spec:
  {{- if not $webhook.maxReplicas }}
  replicas: {{ $replicas }}
  {{- end }}
  selector:
    matchLabels: {{ toJson $selector }}
  template:
    metadata:
      labels: {{ merge (dict) $selector ($.Values.podLabels | default dict) ($.Values.commonLabels | default dict) | toJson }}
      {{- with $.Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- omit (include "anabranch.pod" $ | fromYaml) "initContainers" | toYaml | nindent 6 }}
      containers:
        - name: anabranch
          {{- include "anabranch.container" $ | nindent 10 }}
          args:
            - groups
            - webhook
            - --secret-file=/webhook/signing-secret
            - --concurrency={{ $webhook.concurrency | default 16 | int }}
            - --
            - {{ include "anabranch.literal" $group }}
            - {{ include "anabranch.literal" $webhook.url }}
          env:
            - {name: ANABRANCH_ENDPOINT, value: "http{{ if $hasTls }}s{{ end }}://{{ $address }}"}
            {{- if $hasTls }}
            - {name: ANABRANCH_CA, value: /certs/ca.crt}
            - {name: ANABRANCH_TLS_DOMAIN, value: {{ include "anabranch.region" $ }}.region.anabranch}
            {{- end }}
            {{- if $.Values.access }}
            - {name: ANABRANCH_CERT, value: /webhook/tls.crt}
            - {name: ANABRANCH_KEY, value: /webhook/tls.key}
            {{- end }}
          resources: {{ $webhook.resources | default (dict "requests" (dict "cpu" "100m" "memory" "64Mi")) | toJson }}
          volumeMounts:
            - {name: certs, mountPath: /certs, readOnly: true}
            - {name: webhook, mountPath: /webhook, readOnly: true}
      volumes:
        # The region's key may do everything, so this pod gets only the CA.
        - name: certs
          secret: {secretName: {{ quote $.Values.tls.secret }}, items: [{key: ca.crt, path: ca.crt}]}
        - name: webhook
          secret: {secretName: {{ quote $webhook.secret }}, defaultMode: 0440}
{{- with $webhook.maxReplicas }}
{{- if lt (int .) $replicas }}{{ fail (printf "webhooks.%s.maxReplicas is less than its replicas" $key) }}{{ end }}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ $name }}
  labels: {{- include "anabranch.labels" $ | nindent 4 }}
spec:
  scaleTargetRef: {name: {{ $name }}}
  minReplicaCount: {{ $replicas }}
  maxReplicaCount: {{ int . }}
  triggers:
    - type: external-push
      metadata:
        scalerAddress: {{ quote $address }}
        group: {{ quote $group }}
        lagThreshold: {{ $webhook.lagThreshold | default 100 | int | quote }}
      {{- if $hasTls }}
      authenticationRef: {name: {{ $name }}}
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: {{ $name }}
  labels: {{- include "anabranch.labels" $ | nindent 4 }}
spec:
  secretTargetRef:
    - {parameter: caCert, name: {{ quote $.Values.tls.secret }}, key: ca.crt}
    {{- if $.Values.access }}
    - {parameter: tlsClientCert, name: {{ quote $webhook.secret }}, key: tls.crt}
    - {parameter: tlsClientKey, name: {{ quote $webhook.secret }}, key: tls.key}
    {{- end }}
      {{- end }}
{{- end }}
{{- end }}
