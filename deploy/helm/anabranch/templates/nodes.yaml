apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "anabranch.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.nodes }}
  serviceName: {{ .Release.Name }}-nodes
  # Nodes are counted from 1.
  ordinals: {start: 1}
  # A new region needs all its nodes at the same time. Updates still replace one pod after the other.
  podManagementPolicy: Parallel
  # A node that was replaced has this time to catch up before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "anabranch.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "anabranch.labels" . | nindent 8 }}
      annotations:
        # Replaces the pods when the configuration changes.
        checksum/config: {{ include (print $.Template.BasePath "/config.yaml") . | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      # Variables of a service called anabranch would look like settings.
      enableServiceLinks: false
      # SIGTERM stops a node in order: it hands leadership over and answers what it has begun.
      terminationGracePeriodSeconds: {{ .Values.stopWithin }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . }}
        {{- end }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.spread.machines }}
          labelSelector:
            matchLabels: {{- include "anabranch.selector" . | nindent 14 }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.spread.zones }}
          labelSelector:
            matchLabels: {{- include "anabranch.selector" . | nindent 14 }}
      containers:
        - name: anabranch
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve, --config, /etc/anabranch/region.toml]
          env:
            - name: ANABRANCH_NODE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - {name: ANABRANCH_LISTEN_CONSOLE, value: "0.0.0.0:7104"}
            {{- if or .Values.access .Values.tls.api }}
            # Commands in the pod use the certificate of the region, which may do everything.
            - {name: ANABRANCH_ENDPOINT, value: "https://127.0.0.1:7101"}
            - {name: ANABRANCH_TLS_DOMAIN, value: "{{ include "anabranch.region" . }}.region.anabranch"}
            - {name: ANABRANCH_CA, value: /certs/ca.crt}
            - {name: ANABRANCH_CERT, value: /certs/tls.crt}
            - {name: ANABRANCH_KEY, value: /certs/tls.key}
            {{- end }}
          ports:
            - {name: api, containerPort: 7101}
            - {name: raft, containerPort: 7102}
            - {name: gossip, containerPort: 7103, protocol: UDP}
            - {name: console, containerPort: 7104}
          # A long log takes time to open. Until then neither of the other probes counts.
          startupProbe:
            httpGet: {path: /livez, port: console}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /livez, port: console}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: console}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: certs, mountPath: /certs, readOnly: true}
            - {name: config, mountPath: /etc/anabranch, readOnly: true}
      volumes:
        - name: certs
          secret: {secretName: {{ .Values.tls.secret }}, defaultMode: 0440}
        - name: config
          configMap: {name: {{ .Release.Name }}-config}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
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
