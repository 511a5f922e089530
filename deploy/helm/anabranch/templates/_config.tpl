{{- /* The configuration file: the chart's keys, merged with those of `config`. Other templates read it with fromToml. */ -}}
{{- define "anabranch.config" -}}
{{- $given := include "anabranch.given" . | fromToml -}}
{{- range $key, $value := dict "cluster" "cluster" "region" "region" "join" "join" "guest" "guest" "learner" "guest" "node" "firstNode" "data-dir" "storage" -}}
  {{- if hasKey $given $key }}{{ fail (printf "config cannot set %s: use the value %s" $key $value) }}{{ end -}}
{{- end -}}
{{- if hasKey ($given.access | default dict) "enabled" }}{{ fail "config cannot set access.enabled: use the value access" }}{{ end -}}

{{- $tls := dict "ca" "/certs/ca.crt" "cert" "/certs/tls.crt" "key" "/certs/tls.key" "api" .Values.tls.api "revoked" "withdrawn.pem" -}}
{{- if .Values.tls.clientCa }}{{ $_ := set $tls "client-ca" "client-ca.pem" }}{{ end -}}
{{- $config := mustMergeOverwrite (dict
  "cluster" .Values.cluster
  "region" (include "anabranch.region" .)
  "data-dir" "/data"
  "join" .Values.join
  "learner" .Values.guest
  "listen" (include "anabranch.listen" . | fromJson)
  "access" (dict "enabled" .Values.access)
  "tls" $tls
) $given -}}

{{- $ports := include "anabranch.ports" . | fromJson -}}
{{- $nodes := list -}}
{{- range $node := include "anabranch.ids" . | splitList " " -}}
  {{- $host := include "anabranch.host" (dict "release" $.Release "node" $node) -}}
  {{- $nodes = append $nodes (dict "id" (int $node) "api" (print $host ":" $ports.api) "raft" (print $host ":" $ports.raft) "gossip" (print $host ":" $ports.gossip)) -}}
{{- end -}}
{{- range $key, $own := dict "nodes" $nodes "regions" (.Values.regions | default list) -}}
  {{- with concat $own (get $given $key | default list) }}{{ $_ := set $config $key . }}{{ end -}}
{{- end -}}
{{- if (.Values.external).host -}}
  {{- /* Clients of a protocol without an outside service still learn the inside names. */ -}}
  {{- $inside := include "anabranch.host" (dict "release" .Release "node" "{node}") -}}
  {{- $external := .Values.external -}}
  {{- $advertise := dict -}}
  {{- range $name, $port := pick $ports "api" "global" "kafka" -}}
    {{- $address := print $inside ":" $port -}}
    {{- if has $name ($external.protocols | default list) -}}
      {{- if eq ($external.type | default "") "NodePort" -}}
        {{- $port = get ($external.nodePorts | default dict) $name | required (printf "with external.host, NodePort needs external.nodePorts.%s" $name) -}}
      {{- end -}}
      {{- $address = print $external.host ":" $port -}}
    {{- end -}}
    {{- $_ := set $advertise $name (get ($given.advertise | default dict) $name | default $address) -}}
  {{- end -}}
  {{- $_ := set $config "advertise" (merge $advertise ($given.advertise | default dict)) -}}
{{- end -}}
{{- toToml $config -}}
{{- end -}}

{{- /* The keys of `config`, over those of the plan, as TOML. */ -}}
{{- define "anabranch.given" -}}
{{- $plan := fromToml ((.Values.plan).config | default "") -}}
{{- $own := fromToml (.Values.config | default "") -}}
{{- /* A node refuses a key that is set under its name and its alias, so aliases are replaced before the merge. */ -}}
{{- range $keys := list $plan $own -}}
  {{- range $alias, $name := dict "park-after" "suspend-after" "withdrawn" "revoked" -}}
    {{- $table := ternary ($keys.tls | default dict) $keys (eq $name "revoked") -}}
    {{- if and (hasKey $table $alias) (not (hasKey $table $name)) -}}
      {{- $_ := set $table $name (get $table $alias) }}{{ $_ := unset $table $alias -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- $given := mustMergeOverwrite $plan $own -}}
{{- with $given.Error }}{{ fail (printf "config is not TOML: %s" .) }}{{ end -}}
{{- toToml $given -}}
{{- end -}}

{{- /* Address of each listener, as JSON. */ -}}
{{- define "anabranch.listen" -}}
{{- $always := dict "api" "0.0.0.0:7101" "raft" "0.0.0.0:7102" "gossip" "0.0.0.0:7103" "console" "0.0.0.0:7104" -}}
{{- range $name, $port := dict "kafka" 7105 "http" 7106 "global" 7107 -}}
  {{- if has $name (($.Values.external).protocols | default list) }}{{ $_ := set $always $name (print "0.0.0.0:" $port) }}{{ end -}}
{{- end -}}
{{- mustMergeOverwrite $always ((include "anabranch.given" . | fromToml).listen | default dict) | toJson -}}
{{- end -}}

{{- /* Port of each listener, as JSON. */ -}}
{{- define "anabranch.ports" -}}
{{- $ports := dict -}}
{{- range $name, $address := include "anabranch.listen" . | fromJson -}}
  {{- if not (regexMatch `^(0\.0\.0\.0|\[::\]):[1-9][0-9]{0,4}$` (toString $address)) -}}
    {{- fail (printf "listen.%s in config must be 0.0.0.0:PORT or [::]:PORT" $name) -}}
  {{- end -}}
  {{- $_ := set $ports $name (splitList ":" $address | last) -}}
{{- end -}}
{{- toJson $ports -}}
{{- end -}}
