{{- /*
Takes a list of two maps, and changes the first one by the second. Maps are merged, and null removes a key.
In a list of named items, such as containers, items are merged by name. Any other value replaces the old one.
*/ -}}
{{- define "anabranch.merge" -}}
{{- $target := first . -}}
{{- range $key, $new := last . | deepCopy -}}
  {{- $old := get $target $key -}}
  {{- if kindIs "invalid" $new -}}
    {{- $_ := unset $target $key -}}
  {{- else if and (kindIs "map" $new) (kindIs "map" $old) -}}
    {{- include "anabranch.merge" (list $old $new) -}}
  {{- else if and (include "anabranch.are-named" $new) (include "anabranch.are-named" $old) -}}
    {{- $named := dict -}}
    {{- range $old }}{{ $_ := set $named .name . }}{{ end -}}
    {{- range $new -}}
      {{- if hasKey $named .name -}}
        {{- include "anabranch.merge" (list (get $named .name) .) -}}
      {{- else -}}
        {{- $old = append $old . -}}
      {{- end -}}
    {{- end -}}
    {{- $_ := set $target $key $old -}}
  {{- else -}}
    {{- $_ := set $target $key $new -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{- /* Gives a text only for a list that has items, each with a name of its own. */ -}}
{{- define "anabranch.are-named" -}}
{{- if and (kindIs "slice" .) . -}}
  {{- $names := list -}}
  {{- range . }}{{ if kindIs "map" . }}{{ $names = append $names (get . "name") }}{{ end }}{{ end -}}
  {{- if eq (len .) ($names | compact | uniq | len) }}true{{ end -}}
{{- end -}}
{{- end -}}
