{{- /* The server runs the schedules. A Job adds each one, and tries until the server answers. */ -}}
{{- if and .Values.backups.schedules .Values.region.standbyOf }}
{{- fail "a standby site copies the schedules of its primary: set backups.schedules to null here" }}
{{- end }}
{{- range $schedule, $options := .Values.backups.schedules }}
{{- $pod := include "holdfast.schedulePod" (list $ $schedule $options) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # The pod of a Job can't be changed, so another pod is another Job.
  name: {{ include "holdfast.name" $ }}-schedule-{{ sha256sum $pod | trunc 8 }}
  labels: {{- include "holdfast.labels" $ | nindent 4 }}
spec:
  backoffLimit: 20
  template:
    metadata:
      labels:
        {{- include "holdfast.selector" $ | nindent 8 }}
        app.kubernetes.io/component: schedule
    spec: {{- $pod | nindent 6 }}
{{- end }}

{{- define "holdfast.schedulePod" -}}
{{- $ := index . 0 -}}
{{- $options := index . 2 -}}
restartPolicy: OnFailure
{{ include "holdfast.pod" $ }}
containers:
  - name: add
    image: {{ include "holdfast.image" $ | quote }}
    imagePullPolicy: {{ $.Values.image.pullPolicy }}
    command:
      - /usr/bin/holdfast
      - backup
      - schedule
      - add
      - {{ index . 1 | quote }}
      - --replace
      - --server={{ include "holdfast.host" $ }}:19530
      {{- range $option, $value := omit $options "args" }}
      - {{ printf "--%s=%s" (kebabcase $option) $value | quote }}
      {{- end }}
      {{- range $options.args }}
      - {{ . | quote }}
      {{- end }}
      {{- if $.Values.auth.enabled }}
      - --token-file=/etc/holdfast/token
      {{- end }}
      {{- if $.Values.tls.enabled }}
      - --ca-file=/etc/holdfast/ca.crt
      {{- end }}
    resources: {requests: {cpu: 10m, memory: 64Mi}, limits: {memory: 256Mi}}
    {{- include "holdfast.container" $ | nindent 4 }}
{{- if or $.Values.auth.enabled $.Values.tls.enabled }}
    volumeMounts:
      - {name: login, mountPath: /etc/holdfast, readOnly: true}
volumes:
  - name: login
    projected:
      defaultMode: 288
      sources:
        {{- if $.Values.auth.enabled }}
        - secret: {name: {{ include "holdfast.authSecret" $ | quote }}, items: [{key: token, path: token}]}
        {{- end }}
        {{- if $.Values.tls.enabled }}
        - secret: {name: {{ include "holdfast.name" $ }}-tls, items: [{key: ca.crt, path: ca.crt}]}
        {{- end }}
{{- end }}
{{- end -}}
