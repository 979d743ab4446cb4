{{- /* Kubernetes would restart a second pod while one is down, so a Job replaces those of a cluster. */ -}}
{{- if ne .Values.mode "standalone" }}
{{- $name := print (include "holdfast.name" .) "-rollout" }}
{{- $pods := list }}
{{- range $component, $key := set (include "holdfast.components" . | fromYaml) "etcd" "etcd" }}
{{- $own := get $.Values $key }}
{{- range until (max $own.replicas (dig "autoscaling" "maxReplicas" 1 $own) | int) }}
{{- $pods = append $pods (printf "%s-%s-%d" (include "holdfast.name" $) $component .) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [list]}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - {apiGroups: [""], resources: [pods], verbs: [delete], resourceNames: {{ toJson $pods }}}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $pods }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }}}
---
apiVersion: batch/v1
kind: Job
metadata:
  # Another one for each upgrade, also with `helm template`, whose revision is always 1.
  name: {{ $name }}-{{ list .Release.Revision .Chart.Version .Chart.AppVersion .Values | toJson | sha256sum | trunc 8 }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
spec:
  backoffLimit: 100
  template:
    metadata:
      labels:
        {{- include "holdfast.selector" . | nindent 8 }}
        app.kubernetes.io/component: rollout
    spec:
      restartPolicy: OnFailure
      serviceAccountName: {{ $name }}
      # It has nothing to finish, and must not act beside the Job of the next upgrade.
      terminationGracePeriodSeconds: 1
      {{- include "holdfast.pod" . | nindent 6 }}
      {{- include "holdfast.jobPlacement" . | nindent 6 }}
      containers:
        - name: rollout
          image: {{ include "holdfast.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - /usr/bin/holdfast
            - kubernetes
            - rollout
            - --selector=app.kubernetes.io/name=holdfast,app.kubernetes.io/instance={{ .Release.Name }}
          resources: {requests: {cpu: 10m, memory: 64Mi}, limits: {memory: 256Mi}}
          {{- include "holdfast.container" . | nindent 10 }}
          volumeMounts:
            - {name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      volumes:
        - name: account
          projected:
            defaultMode: 288
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
{{- end }}
