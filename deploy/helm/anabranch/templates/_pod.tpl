{{- /* What the pods of nodes and of jobs have in common. */ -}}
{{- define "anabranch.pod" -}}
{{- $account := .Values.serviceAccount | default dict -}}
automountServiceAccountToken: {{ $account.mountToken | default false }}
{{- if or $account.create $account.name }}
serviceAccountName: {{ $account.name | default .Release.Name | quote }}
{{- end }}
# Variables of a service called anabranch would look like settings.
enableServiceLinks: false
securityContext:
  {{- with .Values.podSecurityContext }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
  {{- end }}
{{- with .Values.affinity }}
affinity: {{ toJson . }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.initContainers }}
initContainers: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- define "anabranch.container" -}}
image: {{ print .Values.image.repository ":" (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  {{- with .Values.securityContext }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
  {{- end }}
{{- end -}}

{{- define "anabranch.mounts" -}}
- {name: certs, mountPath: /certs, readOnly: true}
- {name: config, mountPath: /etc/anabranch, readOnly: true}
{{- range .Values.volumeMounts }}
- {{ toJson . }}
{{- end }}
{{- end -}}

{{- define "anabranch.volumes" -}}
- name: certs
  secret: {secretName: {{ quote .Values.tls.secret }}, defaultMode: 0440}
- name: config
  configMap: {name: {{ .Release.Name }}-config}
{{- range .Values.volumes }}
- {{ toJson . }}
{{- end }}
{{- end -}}

{{- define "anabranch.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: {storage: {{ quote .Values.storage.size }}}
{{- end -}}

{{- /* An argument or the value of a variable. Kubernetes would expand $(NAME) and shorten $$. */ -}}
{{- define "anabranch.literal" -}}
{{- replace "$" "$$" . | toJson -}}
{{- end -}}

{{- /*
Pod of a job. Takes `root`, `args`, and `resources`. With `node`, it mounts that node's volume.
*/ -}}
{{- define "anabranch.job" -}}
{{- $values := .root.Values -}}
{{- $release := .root.Release.Name -}}
metadata:
  # Services and the disruption budget must not take this pod for a node.
  labels:
    app.kubernetes.io/name: anabranch-job
    app.kubernetes.io/instance: {{ quote $release }}
    {{- with merge (dict) ($values.podLabels | default dict) ($values.commonLabels | default dict) }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with $values.podAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  restartPolicy: Never
  {{- include "anabranch.pod" .root | nindent 2 }}
  containers:
    - name: anabranch
      {{- include "anabranch.container" .root | nindent 6 }}
      args:
        {{- range .args }}
        - {{ include "anabranch.literal" . }}
        {{- end }}
      env:
        - {name: ANABRANCH_CONFIG, value: /etc/anabranch/region.toml}
        {{- range $values.env }}
        - {{ toJson . }}
        {{- end }}
      {{- with concat (($values.plan).envFrom | default list) ($values.envFrom | default list) }}
      envFrom: {{ toJson . }}
      {{- end }}
      resources: {{ .resources | default dict | toJson }}
      volumeMounts:
        {{- include "anabranch.mounts" .root | nindent 8 }}
        {{- if .node }}
        - {name: data, mountPath: /data}
        {{- end }}
  volumes:
    {{- include "anabranch.volumes" .root | nindent 4 }}
    {{- with .node }}
    - name: data
      persistentVolumeClaim: {claimName: data-{{ $release }}-{{ . }}}
    {{- end }}
{{- end -}}
