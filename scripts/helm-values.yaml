# Values with every feature on, for the tests of the chart. The odd names must arrive as they are.
config: |
  disk-key-file = "/keys/disk"
  master-key-file = "/keys/master"
  shards = 1
  park-after = "1h"
  log-format = "json"
  memory = "512MiB"
  log.reserve-size = "0B"
  raft.election-max = "2s"

  [listen]
  api = "0.0.0.0:25701"
  raft = "0.0.0.0:25702"
  gossip = "0.0.0.0:25703"
  console = "0.0.0.0:25704"
  kafka = "0.0.0.0:25705"
  http = "0.0.0.0:25706"
  global = "0.0.0.0:25707"

  [access]
  cut-off-limit = "1d"
env: [{name: AWS_REGION, value: "{{ .Release.Name }}: #"}]
envFrom: [{secretRef: {name: archive}}]
volumes: [{name: keys, secret: {secretName: keys, defaultMode: 288}}]
volumeMounts: [{name: keys, mountPath: /keys, readOnly: true}]
serviceAccount: {create: true, annotations: {role: "yes"}}
podLabels: {team: "1"}
external:
  protocols: [api, http, kafka, global]
  host: 127.0.44.{node}
  annotations: {name: "eu-{node}"}
  sourceRanges: [127.0.0.0/8]
backup:
  to: "/backup/it's \"eu\": $(AWS_REGION) $$ {{ x }} #é"
  keys: /saved/eu keys
  verifySchedule: "@daily"
  volumes:
    - {name: backup, persistentVolumeClaim: {claimName: backup}}
    - {name: saved, persistentVolumeClaim: {claimName: saved}}
  volumeMounts: [{name: backup, mountPath: /backup}, {name: saved, mountPath: /saved}]
