{{- /*
Refuses an upgrade that would take the region's majority. Kubernetes replaces the pods from the last to the first, and
waits until each is ready. But it does not look at the pods before that one.
*/ -}}
{{- define "anabranch.check-majority" -}}
{{- $running := (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name).spec -}}
{{- if and $running (ne (.Values.acceptOutage | default 0 | int) .Release.Revision) -}}
  {{- $first := ($running.ordinals).start | default 0 | int -}}
  {{- $count := int $running.replicas -}}
  {{- $down := list -}}
  {{- range untilStep $first (add $first $count | int) 1 -}}
    {{- $name := print $.Release.Name "-" . -}}
    {{- $pod := lookup "v1" "Pod" $.Release.Namespace $name -}}
    {{- $isReady := false -}}
    {{- range ($pod.status).conditions }}{{ if eq .type "Ready" }}{{ $isReady = eq .status "True" }}{{ end }}{{ end -}}
    {{- if or (not $isReady) ($pod.metadata).deletionTimestamp -}}
      {{- $down = append $down $name -}}
    {{- else if and $down (ge (mul 2 (add1 (len $down))) $count) -}}
      {{- fail (printf "replacing the pod %s would stop the region, because these pods are not ready: %s. Repair them first, or upgrade with --set acceptOutage=%d" $name (join ", " $down) $.Release.Revision) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}
