{{- if include "holdfast.runsEtcd" . }}
{{- $name := print (include "holdfast.name" .) "-etcd" }}
{{- $scheme := include "holdfast.scheme" . }}
{{- $domain := include "holdfast.etcdDomain" . }}
{{- $image := include "holdfast.etcdImage" . }}
{{- $members := list }}
{{- range until (int .Values.etcd.replicas) }}
{{- $members = append $members (printf "%s-%d=%s://%s-%d.%s:2380" $name . $scheme $name . $domain) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release, and the next installation must know which version wrote them.
    helm.sh/resource-policy: keep
data:
  image: {{ $image | quote }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
    app.kubernetes.io/component: etcd
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "holdfast.selector" . | nindent 4 }}
    app.kubernetes.io/component: etcd
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    - {name: health, port: 2381}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.etcd.replicas }}
  serviceName: {{ $name }}
  podManagementPolicy: Parallel
  # The Job in rollout.yaml replaces the pods.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels:
      {{- include "holdfast.selector" . | nindent 6 }}
      app.kubernetes.io/component: etcd
  template:
    metadata:
      labels:
        {{- include "holdfast.selector" . | nindent 8 }}
        app.kubernetes.io/component: etcd
    spec:
      {{- include "holdfast.pod" . | nindent 6 }}
      {{- include "holdfast.placement" (list . "etcd" .Values.etcd) | nindent 6 }}
      {{- if .Values.etcd.replaceLostMembers }}
      {{- if lt (int .Values.etcd.replicas) 3 }}
      {{- fail "etcd.replaceLostMembers needs other members: recover a single one with bootstrap.from" }}
      {{- end }}
      initContainers:
        - name: replace-member
          image: {{ include "holdfast.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - /usr/bin/holdfast
            - kubernetes
            - replace-etcd-member
            - --config=/etc/holdfast/config/holdfast.toml
            - --data-dir=/var/lib/etcd/data
            - --peer-url={{ $scheme }}://$(POD_NAME).{{ $domain }}:2380
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          resources: {{ toJson .Values.etcd.resources }}
          {{- include "holdfast.container" . | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd, readOnly: true}
            - {name: config, mountPath: /etc/holdfast/config, readOnly: true}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/holdfast/peer-tls, readOnly: true}
            {{- end }}
      {{- end }}
      containers:
        - name: etcd
          image: {{ $image | quote }}
          command:
            - etcd
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/etcd/data
            # For etcd, 0.0.0.0 includes the addresses of IPv6.
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --advertise-client-urls={{ $scheme }}://$(POD_NAME).{{ $domain }}:2379
            - --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
            - --initial-advertise-peer-urls={{ $scheme }}://$(POD_NAME).{{ $domain }}:2380
            - --initial-cluster={{ join "," $members }}
            {{- if .Values.etcd.replaceLostMembers }}
            - --initial-cluster-state=existing
            {{- end }}
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --pre-vote
            {{- if .Values.tls.enabled }}
            - --cert-file=/etc/etcd/tls.crt
            - --key-file=/etc/etcd/tls.key
            - --trusted-ca-file=/etc/etcd/ca.crt
            - --client-cert-auth
            - --peer-cert-file=/etc/etcd/tls.crt
            - --peer-key-file=/etc/etcd/tls.key
            - --peer-trusted-ca-file=/etc/etcd/ca.crt
            - --peer-client-cert-auth
            # The CA issues only this certificate, and the reverse lookup of a new pod may fail.
            {{- if semverCompare ">=3.7.0" (include "holdfast.etcdVersion" $image | default "3.6.0") }}
            - --peer-skip-client-san-verification
            {{- else }}
            - --experimental-peer-skip-client-san-verification
            {{- end }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: health, containerPort: 2381}
          {{- if .Values.etcd.replaceLostMembers }}
          # Two new members of etcd 3.5 that start together can wait for each other's version forever,
          # and the restart of either frees both. The port opens after that step, and needs no quorum.
          startupProbe:
            tcpSocket: {port: health}
            periodSeconds: 5
            failureThreshold: 24
          {{- end }}
          # No liveness probe: /health fails without a quorum, which a restart does not bring back.
          readinessProbe:
            httpGet: {path: /health, port: health}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson .Values.etcd.resources }}
          {{- include "holdfast.container" . | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/etcd, readOnly: true}
            {{- end }}
      volumes:
        {{- if .Values.etcd.replaceLostMembers }}
        - {name: config, configMap: {name: {{ include "holdfast.name" . }}}}
        {{- end }}
        {{- if .Values.tls.enabled }}
        - {name: tls, secret: {secretName: {{ include "holdfast.name" . }}-peer-tls, defaultMode: 288}}
        {{- end }}
  {{- include "holdfast.claim" .Values.etcd.volume | nindent 2 }}
---
{{ include "holdfast.disruptionBudget" (list . "etcd") }}
{{- end }}
