# Values for the tests of the chart, on top of those that `anabranch init` makes of helm-plan.toml.
config: backup.keep = "7d"
envFrom: []
env: [{name: AWS_REGION, value: "{{ .Release.Name }}: #"}]
volumes:
  - {name: backup, persistentVolumeClaim: {claimName: backup}}
  - {name: saved, persistentVolumeClaim: {claimName: saved}}
volumeMounts: [{name: backup, mountPath: /backup}, {name: saved, mountPath: /saved}]
serviceAccount: {create: true, annotations: {role: "yes"}}
podLabels: {team: "1"}
external:
  protocols: [api, http, kafka, global]
  host: 127.0.44.{node}
  annotations: {name: "eu-{node}"}
  sourceRanges: [127.0.0.0/8]
verify: {schedule: "@daily"}
