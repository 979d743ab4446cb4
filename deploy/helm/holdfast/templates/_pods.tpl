{{/* What the pods of Holdfast, of etcd and of the jobs have in common. */}}

{{/* Satisfies the Pod Security Standard "restricted". */}}
{{- define "holdfast.pod" -}}
automountServiceAccountToken: false
# Holdfast refuses unknown variables, such as HOLDFAST_PORT for a Service named holdfast.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . | quote }}
{{- end }}
{{- end -}}

{{- define "holdfast.container" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
terminationMessagePolicy: FallbackToLogsOnError
{{- end -}}

{{/* (root, component, its values): where its pods may run. */}}
{{- define "holdfast.placement" -}}
{{- $ := index . 0 -}}
{{- $component := index . 1 -}}
{{- $own := index . 2 -}}
{{- $selector := dict "matchLabels" (merge (dict "app.kubernetes.io/component" $component) (include "holdfast.selector" $ | fromYaml)) -}}
nodeSelector: {{ toJson ($own.nodeSelector | default dict) }}
tolerations: {{ toJson ($own.tolerations | default list) }}
{{- if ne $component "standalone" }}
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector: {{ toJson $selector }}
{{- if $.Values.zones.spread }}
{{- $hasQuorum := has $component (list "node" "log-node" "etcd") }}
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    labelSelector: {{ toJson $selector }}
    {{- if $hasQuorum }}
    # A second member in a zone would lose the quorum with that zone.
    whenUnsatisfiable: DoNotSchedule
    minDomains: 3
    {{- else }}
    # While a zone is down, its pods may start in the others.
    whenUnsatisfiable: ScheduleAnyway
    {{- end }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The Jobs of a cluster run where its coordinators may. */}}
{{- define "holdfast.jobPlacement" -}}
{{- $own := ternary .Values.node .Values.coordinator (eq .Values.mode "combined") -}}
nodeSelector: {{ toJson ($own.nodeSelector | default dict) }}
tolerations: {{ toJson ($own.tolerations | default list) }}
{{- end -}}

{{/* (values of a volume): the claim template of a StatefulSet. */}}
{{- define "holdfast.claim" -}}
volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .storageClass }}
      storageClassName: {{ . | quote }}
      {{- end }}
      resources:
        requests: {storage: {{ .size }}}
{{- end -}}

{{/* (root, component): drains of machines take one of its pods at a time. */}}
{{- define "holdfast.disruptionBudget" -}}
{{- $ := first . -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "holdfast.name" $ }}-{{ last . }}
  labels: {{- include "holdfast.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "holdfast.selector" $ | nindent 6 }}
      app.kubernetes.io/component: {{ last . }}
{{- end -}}
