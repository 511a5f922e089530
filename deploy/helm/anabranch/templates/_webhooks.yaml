{{- $hasTls := or .Values.access .Values.tls.api }}
{{- $address := printf "%s.%s.svc:%v" .Release.Name .Release.Namespace (include "anabranch.ports" . | fromJson).api }}
{{- range $key, $webhook := .Values.webhooks }}
{{- $name := printf "%s-webhook-%s" $.Release.Name $key }}
{{- $group := $webhook.group | default $key }}
{{- $replicas := dig "replicas" 1 $webhook | int }}
{{- $args := list "groups" "webhook" "--secret-file=/webhook/signing-secret" (printf "--concurrency=%d" ($webhook.concurrency | default 16 | int)) "--listen=0.0.0.0:9100" }}
{{- $args = concat $args ($webhook.args | default list) (list "--" $group $webhook.url) }}
{{- $worker := dict "root" $ "kind" "webhook" "key" $key "values" $webhook "args" $args "env" $webhook.env "port" 9100 }}
{{- if not $webhook.maxReplicas }}{{ $_ := set $worker "replicas" $replicas }}{{ end }}
---
{{ include "anabranch.worker" $worker }}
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
