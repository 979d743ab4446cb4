{{- $labels := merge (include "holdfast.labels" . | fromYaml) .Values.monitoring.labels }}
{{- if .Values.monitoring.serviceMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "holdfast.name" . }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "holdfast.selector" . | nindent 6 }}
      holdfast/server: "true"
  endpoints:
    - port: http
      interval: 10s
      scheme: {{ include "holdfast.scheme" . }}
      {{- with .Values.monitoring.tokenSecret }}
      authorization:
        credentials: {name: {{ . | quote }}, key: token}
      {{- end }}
      # Some metrics have a label `job` of their own.
      honorLabels: true
      relabelings:
        # The alerts expect this job, and name the instance.
        - {action: replace, targetLabel: job, replacement: holdfast}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      {{- if .Values.tls.enabled }}
      tlsConfig:
        serverName: {{ include "holdfast.host" . }}
        ca:
          secret: {name: {{ include "holdfast.name" . }}-tls, key: ca.crt}
      {{- end }}
{{- if include "holdfast.runsEtcd" . }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "holdfast.name" . }}-etcd
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "holdfast.selector" . | nindent 6 }}
      app.kubernetes.io/component: etcd
  endpoints:
    - port: health
      interval: 10s
      relabelings:
        - {action: replace, targetLabel: job, replacement: holdfast-etcd}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "holdfast.name" . }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  {{- .Files.Get "files/alerts.yaml" | nindent 2 }}
{{- end }}
