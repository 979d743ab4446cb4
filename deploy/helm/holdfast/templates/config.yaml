apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "holdfast.name" . }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
data:
  holdfast.toml: |
    {{- include "holdfast.settings" . | trim | nindent 4 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "holdfast.name" . }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
automountServiceAccountToken: false
{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) }}
{{- $name := include "holdfast.authSecret" . }}
{{- $present := dig "data" dict (lookup "v1" "Secret" .Release.Namespace $name) }}
{{- $password := get $present "root-password" | b64dec | default (randAlphaNum 32) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release, and root keeps this password in them.
    helm.sh/resource-policy: keep
data:
  root-password: {{ $password | b64enc | quote }}
  token: {{ get $present "token" | default (print "root:" $password | b64enc) | quote }}
{{- end }}
