{{- range $key, $table := .Values.tables }}
{{- $args := list "aggregate" "sync" (print "--table=" ($key | replace "-" "_")) }}
{{- if $table.databaseCa }}{{ $args = append $args "--database-ca=/table/database-ca.crt" }}{{ end }}
{{- if and (contains "-" $key) (not $table.category) }}{{ fail (printf "tables.%s needs a category, because no category has a '-'" $key) }}{{ end }}
{{- $args = concat $args (list "--" ($table.category | default $key)) }}
{{- $url := dict "name" "DATABASE_URL" "valueFrom" (dict "secretKeyRef" (dict "name" $table.secret "key" "url")) }}
---
{{ include "anabranch.worker" (dict "root" $ "kind" "table" "key" $key "values" $table "args" $args "env" (list $url) "replicas" (dig "replicas" 1 $table | int)) }}
{{- end }}
