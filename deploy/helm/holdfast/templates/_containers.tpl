{{/* What the containers that read Holdfast's settings have in common. */}}

{{/* (root, whether it has the folder of backups). */}}
{{- define "holdfast.mounts" -}}
{{- $ := first . -}}
- {name: data, mountPath: /var/lib/holdfast}
- {name: config, mountPath: /etc/holdfast/config, readOnly: true}
{{- if $.Values.auth.enabled }}
- {name: auth, mountPath: /etc/holdfast/auth, readOnly: true}
{{- end }}
{{- if $.Values.tls.enabled }}
- {name: tls, mountPath: /etc/holdfast/tls, readOnly: true}
{{- if ne $.Values.mode "standalone" }}
- {name: peer-tls, mountPath: /etc/holdfast/peer-tls, readOnly: true}
{{- end }}
{{- end }}
{{- if include "holdfast.logsInToVault" $ }}
- {name: service-account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
{{- end }}
{{- if ($.Values.encryption).secret }}
- {name: keys, mountPath: /etc/holdfast/keys, readOnly: true}
{{- end }}
{{- if $.Values.region.caSecret }}
- {name: region, mountPath: /etc/holdfast/region, readOnly: true}
{{- end }}
{{- if last . }}
- {name: backups, mountPath: /backups}
{{- end }}
{{- with $.Values.extraVolumeMounts }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end -}}

{{/* The volumes of those mounts, except `data`. */}}
{{- define "holdfast.volumes" -}}
{{- $ := first . -}}
{{- $name := include "holdfast.name" $ -}}
- {name: config, configMap: {name: {{ $name }}}}
{{- if $.Values.auth.enabled }}
- {name: auth, secret: {secretName: {{ include "holdfast.authSecret" $ | quote }}, defaultMode: 288}}
{{- end }}
{{- if $.Values.tls.enabled }}
- {name: tls, secret: {secretName: {{ $name }}-tls, defaultMode: 288}}
{{- if ne $.Values.mode "standalone" }}
- {name: peer-tls, secret: {secretName: {{ $name }}-peer-tls, defaultMode: 288}}
{{- end }}
{{- end }}
{{- if include "holdfast.logsInToVault" $ }}
- {name: service-account, projected: {sources: [{serviceAccountToken: {path: token}}]}}
{{- end }}
{{- with ($.Values.encryption).secret }}
- {name: keys, secret: {secretName: {{ . | quote }}, defaultMode: 288}}
{{- end }}
{{- with $.Values.region.caSecret }}
- {name: region, secret: {secretName: {{ . | quote }}, items: [{key: ca.crt, path: ca.crt}]}}
{{- end }}
{{- if last . }}
- {name: backups, persistentVolumeClaim: {claimName: {{ $.Values.backups.claim | quote }}}}
{{- end }}
{{- with $.Values.extraVolumes }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end -}}

{{/* (root, name, arguments, values of its kind of pod, whether it has backups): a container that runs a command. */}}
{{- define "holdfast.step" -}}
{{- $ := index . 0 -}}
{{- $own := index . 3 -}}
name: {{ index . 1 }}
image: {{ include "holdfast.image" $ | quote }}
imagePullPolicy: {{ $.Values.image.pullPolicy }}
command: {{ concat (list "/usr/bin/holdfast") (index . 2) (list "--config=/etc/holdfast/config/holdfast.toml") | toJson }}
env:
  - {name: HOLDFAST_DATA_DIR, value: /var/lib/holdfast/data}
  {{- if not (dig "store" "cache_bytes_max" "" $.Values.settings) }}
  - {name: HOLDFAST_STORE__CACHE_BYTES_MAX, value: {{ mul (trimSuffix "Gi" $own.volume.size) 512 }}MiB}
  {{- end }}
  {{- with $.Values.extraEnv }}{{ toYaml . | nindent 2 }}{{ end }}
{{- with $.Values.credentialsSecret }}
envFrom:
  - secretRef: {name: {{ . | quote }}}
{{- end }}
resources: {{ toJson $own.resources }}
{{ include "holdfast.container" $ }}
volumeMounts: {{- include "holdfast.mounts" (list $ (index . 4)) | nindent 2 }}
{{- end -}}

{{/* Not empty if the processes need the token of their service account for a Vault server. */}}
{{- define "holdfast.logsInToVault" -}}
{{- $encryption := (.Values.settings).encryption | default dict -}}
{{- range append (values ($encryption.vaults | default dict)) ($encryption.vault | default dict) -}}
{{- if eq (.auth_method | default "") "kubernetes" }}true{{ end -}}
{{- end -}}
{{- end }}
