{{- /* A cluster's metadata are bootstrapped by a Job, a standalone server by its init container. */ -}}
{{- if and (.Values.bootstrap).from (ne .Values.mode "standalone") }}
{{- if .Values.etcd.replaceLostMembers }}
{{- fail "bootstrap.from needs a new etcd, which can't form with etcd.replaceLostMembers" }}
{{- end }}
{{- $pod := include "holdfast.bootstrapPod" . }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "holdfast.name" . }}-bootstrap-{{ list $pod .Values.settings .Values.podLabels .Values.podAnnotations | toJson | sha256sum | trunc 8 }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
spec:
  # It also fails if it has recovered all but some rows. Its report says so, and a second run would not.
  backoffLimit: 0
  template:
    metadata:
      labels:
        {{- include "holdfast.selector" . | nindent 8 }}
        app.kubernetes.io/component: bootstrap
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec: {{- $pod | nindent 6 }}
{{- end }}

{{- define "holdfast.bootstrapPod" -}}
{{- $own := ternary .Values.node .Values.coordinator (eq .Values.mode "combined") -}}
restartPolicy: Never
serviceAccountName: {{ include "holdfast.name" . }}
{{ include "holdfast.pod" . }}
{{ include "holdfast.jobPlacement" . }}
initContainers:
  - {{ include "holdfast.step" (list . "wait-for-etcd" (list "kubernetes" "wait-for-etcd") $own false) | indent 4 | trim }}
containers:
  - {{ include "holdfast.step" (list . "bootstrap" (include "holdfast.bootstrap" . | fromJsonArray) $own false) | indent 4 | trim }}
volumes:
  - {name: data, emptyDir: {}}
  {{- include "holdfast.volumes" (list . false) | nindent 2 }}
{{- end -}}

{{/* The arguments of the command, in JSON. */}}
{{- define "holdfast.bootstrap" -}}
{{- with .Values.bootstrap -}}
{{ list "bootstrap" (print "--from=" .from) (ternary "" "--assume-dead" (not .assumeDead)) (ternary "" "--isolated" (not .isolated)) | compact | toJson }}
{{- end -}}
{{- end -}}
