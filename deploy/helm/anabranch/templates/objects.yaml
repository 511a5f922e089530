{{- /* All objects of the release, each with its `patches`. */ -}}
{{- $objects := list }}
{{- range $file := list "account" "config" "services" "external" "nodes" "restore" "verify" "webhooks" "tables" "monitoring" }}
  {{- range regexSplit "(?m)^---$" (include (print $.Template.BasePath "/_" $file ".yaml") $) -1 }}
    {{- $object := fromYaml . }}
    {{- with $object.Error }}{{ fail (printf "the values give invalid YAML in _%s.yaml: %s" $file .) }}{{ end }}
    {{- if $object }}{{ $objects = append $objects $object }}{{ end }}
  {{- end }}
{{- end }}
{{- range $patch := .Values.patches }}
  {{- $names := list }}
  {{- range $objects }}
    {{- if eq .kind $patch.kind }}
      {{- $names = append $names .metadata.name }}
      {{- if has ($patch.name | default "") (list "" .metadata.name) }}{{ include "anabranch.merge" (list . $patch.patch) }}{{ end }}
    {{- end }}
  {{- end }}
  {{- /* Some kinds exist only at times, such as the job of a restore. */}}
  {{- if and $names $patch.name (not (has $patch.name $names)) }}
    {{- fail (printf "patches: there is no %s %s, only %s" $patch.kind $patch.name (join ", " $names)) }}
  {{- end }}
{{- end }}
{{- include "anabranch.check-majority" . }}
{{- range $objects }}
---
{{ toYaml . }}
{{- end }}
