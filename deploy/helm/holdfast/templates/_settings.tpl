{{/* The configuration file, which all processes share. What differs by pod is in its variables. */}}

{{- define "holdfast.settings" -}}
{{- $values := .Values -}}
{{- $isCluster := ne $values.mode "standalone" -}}
{{- $own := dict "auth" (dict "enabled" $values.auth.enabled) -}}
{{- if $values.auth.enabled -}}
  {{- $_ := set $own.auth "root_password_file" "/etc/holdfast/auth/root-password" -}}
  {{- if and $values.monitoring.serviceMonitor (not $values.monitoring.tokenSecret) }}{{ $_ := set $own.auth "open_metrics" true }}{{ end -}}
{{- end -}}

{{- if ($values.encryption).secret -}}
  {{- $_ := set $own "encryption" (dict "key_dir" "/etc/holdfast/keys" "key_file" "/etc/holdfast/keys/default") -}}
{{- end -}}

{{- $peer := dict "cert_file" "/etc/holdfast/peer-tls/tls.crt" "key_file" "/etc/holdfast/peer-tls/tls.key" "ca_file" "/etc/holdfast/peer-tls/ca.crt" -}}
{{- if $values.tls.enabled -}}
  {{- $_ := set $own "tls" (dict "cert_file" "/etc/holdfast/tls/tls.crt" "key_file" "/etc/holdfast/tls/tls.key" "ca_file" "/etc/holdfast/tls/ca.crt") -}}
  {{- if $isCluster }}{{ $_ := set $own "peer_tls" $peer }}{{ end -}}
{{- end -}}

{{- if $isCluster -}}
  {{- if and (eq (dig "store" "kind" "local" $values.settings) "local") (not (dig "store" "path" "" $values.settings)) -}}
    {{- fail "a cluster needs a bucket: set settings.store.kind and settings.store.s3.bucket" -}}
  {{- end -}}
  {{- $_ := set $own "channels" 4 -}}
{{- end -}}
{{- if include "holdfast.runsEtcd" . -}}
  {{- $endpoints := list -}}
  {{- range until (int $values.etcd.replicas) -}}
    {{- $endpoints = append $endpoints (printf "%s://%s-etcd-%d.%s:2379" (include "holdfast.scheme" $) (include "holdfast.name" $) . (include "holdfast.etcdDomain" $)) -}}
  {{- end -}}
  {{- $_ := set $own "etcd" (dict "endpoints" $endpoints) -}}
  {{- if $values.tls.enabled }}{{ $_ := set $own.etcd "tls" $peer }}{{ end -}}
{{- end -}}

{{- with $values.region -}}
  {{- if or .address .standbyOf .witness (ne .synchronous "off") -}}
    {{- if not (and .name .address) -}}
      {{- fail "a site needs region.name, and region.address: the URL at which the other site reaches it" -}}
    {{- end -}}
    {{- if and .standbyOf $values.auth.enabled (not $values.auth.existingSecret) -}}
      {{- fail "a standby site logs in at its primary: set auth.existingSecret to a copy of the primary's Secret" -}}
    {{- end -}}
    {{- if and (or (hasPrefix "https://" .address) (hasPrefix "https://" .standbyOf)) (not .caSecret) -}}
      {{- fail "sites with https:// need region.caSecret: a Secret whose ca.crt verifies the other site" -}}
    {{- end -}}
    {{- if and .witness (eq .synchronous "wait") -}}
      {{- fail "region.witness can't be combined with region.synchronous = wait: use fall_back" -}}
    {{- end -}}
    {{- $region := dict "name" .name "address" .address "standby_of" .standbyOf "synchronous" .synchronous "witness" .witness -}}
    {{- if $values.auth.enabled }}{{ $_ := set $region "token_file" "/etc/holdfast/auth/token" }}{{ end -}}
    {{- if .caSecret }}{{ $_ := set $region "ca_file" "/etc/holdfast/region/ca.crt" }}{{ end -}}
    {{- $_ := set $own "region" $region -}}
  {{- end -}}
{{- end -}}

{{- include "holdfast.toml" (list "" (mergeOverwrite $own (deepCopy $values.settings))) -}}
{{- end -}}

{{/* (prefix, map) as dotted keys. Helm's toToml would write whole numbers as 4.0. */}}
{{- define "holdfast.toml" -}}
{{- $prefix := first . -}}
{{- range $key, $value := last . -}}
{{- $name := print $prefix (ternary $key (toJson $key) (regexMatch "^[A-Za-z0-9_-]+$" $key)) -}}
{{- if kindIs "map" $value -}}
{{- include "holdfast.toml" (list (print $name ".") $value) -}}
{{- else if not (kindIs "invalid" $value) -}}
{{ $name }} = {{ toJson $value }}
{{ end -}}
{{- end -}}
{{- end -}}
