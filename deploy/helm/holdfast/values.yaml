# docs/operations/kubernetes.md explains these values, and ../tiers has a file for each tier of resilience.

# standalone: one server. combined: a cluster whose nodes have all roles. separate: a cluster with
# pods for each role. A cluster needs a bucket in `settings.store`.
mode: standalone

# Built from docker/Dockerfile, and pushed to a registry of yours.
image:
  repository: holdfast
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Settings of docs/reference/configuration.md, as nested keys. Those that the chart sets itself are refused.
settings:
  log:
    format: json

# A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
credentialsSecret: ""

# Single sign-on is in settings.auth.oidc; extraVolumes can mount its client secret and CA.
auth:
  enabled: true
  # A Secret with the keys root-password and token (root:PASSWORD, or an API key of an admin).
  # Empty: the chart generates one, which needs `helm install` rather than `helm template`.
  existingSecret: ""

# See docs/operations/encryption.md. Vault and KMS are in settings.encryption.
encryption:
  # A Secret of root keys, 32 random bytes each. Its key NAME is file/NAME, and `default` encrypts
  # every new database.
  secret: ""

tls:
  # For clients, between the processes, and for the chart's etcd. Choose it at the installation.
  enabled: false
  # false: you provide the Secrets NAME-tls and NAME-peer-tls, with tls.crt, tls.key and ca.crt.
  certManager: true
  # Issues the certificate that clients see. Empty: a CA of this release.
  issuerRef: {}
  # Names under which clients outside of Kubernetes reach it.
  dnsNames: []

# Pods of a role are always on different machines, and each machine counts as a zone.
zones:
  # Also spreads them evenly over the values of topology.kubernetes.io/zone.
  spread: false
  # Holdfast takes its zone from the pod's label of that name, which Kubernetes sets from 1.35 on.
  fromPodLabel: false

backups:
  # A PersistentVolumeClaim to mount at /backups; in a cluster, one with ReadWriteMany.
  claim: ""
  # By name, with the options of `holdfast backup schedule add`:
  #   daily: {every: 1d, keep: daily=14, trialEvery: 7d, to: "s3://backups/holdfast"}
  schedules: {}

# Recovers from lost volumes, with the options of `holdfast bootstrap`. Follow the steps in
# docs/operations/kubernetes.md, and take these values out afterwards.
bootstrap:
  # The bucket of settings.store, as s3://bucket/prefix. For a standalone server also a backup.
  from: ""
  # Confirms that the old server, or the volumes of the log, are gone for good.
  assumeDead: false
  # For a rehearsal.
  isolated: false

# See docs/operations/regions.md. Both sites need a name, an address, and the same auth.existingSecret.
region:
  name: ""
  # The URL at which clients and the other site reach this one.
  address: ""
  # The URL of the primary, for a new standby site.
  standbyOf: ""
  synchronous: "off"
  witness: ""
  # A Secret whose ca.crt verifies the other site. Needed for https://.
  caSecret: ""

service:
  type: ClusterIP
  annotations: {}

networkPolicy:
  # Only pods of this release reach the internal ports and etcd.
  enabled: true
  # Peers that may reach the public port, and the ports with metrics. Empty: all.
  clients: []
  monitoring: []

monitoring:
  # Both need the Prometheus Operator.
  serviceMonitor: false
  alerts: false
  # A Secret whose key `token` has an API key for Prometheus, which then gets the metrics of the
  # collections that its user may see. Empty: /metrics is open, and names no collection.
  tokenSecret: ""
  # Labels by which your Prometheus selects them.
  labels: {}

serviceAccount:
  # Such as eks.amazonaws.com/role-arn, instead of credentialsSecret.
  annotations: {}

clusterDomain: cluster.local

# Listens on IPv6 as well as IPv4, and gives the Services both families where Kubernetes has them.
# Needed if the first address of a pod is one of IPv6. It fails on a kernel without IPv6.
ipv6: false

# For all pods of Holdfast.
podAnnotations: {}
podLabels: {}
priorityClassName: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# Each kind of pod also takes nodeSelector, tolerations and volume.storageClass. The memory budget is
# half of the limit. A volume that is not persistent is an emptyDir.

# mode: standalone
standalone:
  resources: {requests: {cpu: "1", memory: 4Gi}, limits: {memory: 4Gi}}
  volume: {size: 50Gi}

# mode: combined
node:
  replicas: 3
  resources: {requests: {cpu: "2", memory: 8Gi}, limits: {memory: 8Gi}}
  volume: {size: 100Gi}

# mode: separate
logNode:
  replicas: 3
  resources: {requests: {cpu: 500m, memory: 1Gi}, limits: {memory: 1Gi}}
  volume: {size: 50Gi}
streamNode:
  replicas: 2
  resources: {requests: {cpu: "1", memory: 8Gi}, limits: {memory: 8Gi}}
  volume: {size: 10Gi, persistent: false}
queryNode:
  replicas: 2
  resources: {requests: {cpu: "2", memory: 8Gi}, limits: {memory: 8Gi}}
  volume: {size: 100Gi, persistent: true}
  # Between `replicas` and `maxReplicas`, by the use of the requested CPU. Added nodes answer more searches of the
  # collections whose property collection.replica.number is "all"; of the others, they hold more rows.
  autoscaling: {enabled: false, maxReplicas: 8, cpuPercent: 70}
proxy:
  replicas: 2
  resources: {requests: {cpu: "1", memory: 2Gi}, limits: {memory: 2Gi}}
  volume: {size: 10Gi, persistent: false}
  autoscaling: {enabled: false, maxReplicas: 8, cpuPercent: 70}
coordinator:
  replicas: 2
  resources: {requests: {cpu: 250m, memory: 2Gi}, limits: {memory: 2Gi}}
  volume: {size: 10Gi, persistent: false}
worker:
  replicas: 1
  resources: {requests: {cpu: "2", memory: 8Gi}, limits: {memory: 8Gi}}
  volume: {size: 50Gi, persistent: false}

# Time for which a restarted pod of a cluster must be ready before the next one follows. A log-node
# gets the copies that it has missed meanwhile.
minReadySeconds: 30

# The etcd of a cluster. The chart runs none if settings.etcd.endpoints names yours.
etcd:
  # Empty: quay.io/coreos/etcd:v3.6.16, or v3.5.33 for an etcd that is still at 3.5. Argo CD and
  # `helm template` can't see which is installed and get v3.5.33, so name the image for them.
  image: ""
  # It can't be changed after the installation.
  replicas: 3
  # A member with an empty volume leaves etcd and joins it as a new one. Must be false while etcd is
  # first formed, and may stay true afterwards. Two at once need etcd 3.5.30, 3.6.11 or later.
  replaceLostMembers: false
  resources: {requests: {cpu: 250m, memory: 1Gi}, limits: {memory: 1Gi}}
  volume: {size: 10Gi}
