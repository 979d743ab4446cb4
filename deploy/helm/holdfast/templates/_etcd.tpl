{{/*
Chooses the image of etcd. etcd 3.6 may only follow 3.5.32 or later, and `helm rollback` can't undo
that step. So the chart takes it only when etcd.image asks for it.
*/}}

{{- define "holdfast.etcdImage36" }}quay.io/coreos/etcd:v3.6.16{{ end -}}
{{- define "holdfast.etcdImage35" }}quay.io/coreos/etcd:v3.5.33{{ end -}}

{{/* (image): the version in its tag. Empty if the tag names none. */}}
{{- define "holdfast.etcdVersion" -}}
{{ base . | regexFind ":v?3\\.[0-9]+(\\.[0-9]+)?" | trimAll ":v" }}
{{- end -}}

{{/* In JSON: `isNew` if etcd certainly has no data yet, and the `images` that are known to use its data. */}}
{{- define "holdfast.installedEtcd" -}}
{{- $name := print (include "holdfast.name" .) "-etcd" -}}
{{- /* Without an API server, as in `helm template`, the answer is not even an empty list. */ -}}
{{- $claims := lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" -}}
{{- $isNew := not (empty $claims) -}}
{{- range $claims.items -}}
  {{- if regexMatch (printf "^data-%s-[0-9]+$" $name) .metadata.name }}{{ $isNew = false }}{{ end -}}
{{- end -}}
{{- $images := list -}}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items -}}
  {{- if regexMatch (printf "^%s-[0-9]+$" $name) .metadata.name -}}
    {{- range .spec.containers -}}
      {{- if eq .name "etcd" }}{{ $images = append $images .image }}{{ end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- if not (or $isNew $images) -}}
  {{- $images = lookup "v1" "ConfigMap" .Release.Namespace $name | dig "data" "image" "" | list | compact -}}
{{- end -}}
{{ dict "isNew" $isNew "images" $images | toJson }}
{{- end -}}

{{- define "holdfast.etcdImage" -}}
{{- $installed := include "holdfast.installedEtcd" . | fromJson -}}
{{- $image35 := include "holdfast.etcdImage35" . -}}
{{- $image36 := include "holdfast.etcdImage36" . -}}
{{- $image := .Values.etcd.image -}}
{{- if not $image -}}
  {{- $image = ternary $image36 $image35 $installed.isNew -}}
  {{- range $installed.images -}}
    {{- $version := include "holdfast.etcdVersion" . -}}
    {{- if or (not $version) (semverCompare ">=3.7.0" $version) -}}
      {{- fail (printf "the chart has no image to follow %s: set etcd.image" .) -}}
    {{- end -}}
    {{- if semverCompare ">=3.6.0" $version }}{{ $image = $image36 }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- $wanted := include "holdfast.etcdVersion" $image -}}
{{- range $installed.images -}}
  {{- $version := include "holdfast.etcdVersion" . -}}
  {{- if and $wanted $version -}}
    {{- if and (semverCompare ">=3.6.0" $wanted) (semverCompare "<3.5.32" $version) -}}
      {{- fail (printf "etcd %s can't follow %s: first upgrade with etcd.image=%s, and wait until all members run it" $wanted $version $image35) -}}
    {{- end -}}
    {{- if gt (sub (semver $wanted).Minor (semver $version).Minor) 1 -}}
      {{- fail (printf "etcd %s can't follow %s: raise etcd.image by one minor version at a time" $wanted $version) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{ $image }}
{{- end -}}
