{{/* Names, labels and hosts. */}}

{{/* At most 40 characters, so that the labels of a StatefulSet's pods stay within 63. */}}
{{- define "holdfast.name" -}}
{{- $name := ternary .Release.Name (printf "%s-holdfast" .Release.Name) (contains "holdfast" .Release.Name) -}}
{{- if gt (len $name) 40 -}}
{{- fail (printf "the name %s has more than 40 characters: choose a shorter release name" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "holdfast.selector" -}}
app.kubernetes.io/name: holdfast
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "holdfast.labels" -}}
{{ include "holdfast.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version | replace "+" "_" }}
{{- end -}}

{{- define "holdfast.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end -}}

{{- define "holdfast.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The host of the Service for clients. */}}
{{- define "holdfast.host" -}}
{{ include "holdfast.name" . }}.{{ include "holdfast.domain" . }}
{{- end -}}

{{/* Each pod has its name in one of these domains. */}}
{{- define "holdfast.podDomain" -}}
{{ include "holdfast.name" . }}-pods.{{ include "holdfast.domain" . }}
{{- end -}}
{{- define "holdfast.etcdDomain" -}}
{{ include "holdfast.name" . }}-etcd.{{ include "holdfast.domain" . }}
{{- end -}}

{{- define "holdfast.authSecret" -}}
{{ .Values.auth.existingSecret | default (printf "%s-auth" (include "holdfast.name" .)) }}
{{- end -}}

{{- define "holdfast.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end -}}

{{/* Not empty if the chart runs etcd. */}}
{{- define "holdfast.runsEtcd" -}}
{{- if and (ne .Values.mode "standalone") (not (dig "etcd" "endpoints" list .Values.settings)) }}yes{{ end -}}
{{- end -}}

{{/* The kinds of pod of this mode: the component, and its key in the values. */}}
{{- define "holdfast.components" -}}
{{- if eq .Values.mode "standalone" -}}
standalone: standalone
{{- else if eq .Values.mode "combined" -}}
node: node
{{- else -}}
log-node: logNode
stream-node: streamNode
query-node: queryNode
proxy: proxy
coordinator: coordinator
worker: worker
{{- end -}}
{{- end -}}
