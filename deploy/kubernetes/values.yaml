image:
  # The repository to which you have pushed the image. Required.
  repository: ""
  # By default, the chart's version.
  tag: ""
imagePullSecrets: []

# The name of a Secret with the keys `rpc_secret` and `default_key`. Defaults to the name of the release. You create the
# Secret yourself, so that upgrading or uninstalling the chart never changes it. All its keys are mounted as files in
# /etc/troupe-secrets. If the Secret has `metrics_token`, reading metrics requires that token.
secretName: ""
# The bucket that a new cluster creates for `default_key`.
bucket: data

# The number of nodes, each on its own machine: one, or at least three. A new cluster has a replication factor of three,
# or of one with a single node. A node that is added later is not ready until `troupe layout assign` gives it a role.
# When you grow from one node, also run `troupe layout config --replication-factor 3`: see docs/how-to/containers.md.
replicas: 3

# The volume of each node. Kubernetes rejects later changes to these values: resize each PersistentVolumeClaim instead.
# The path of a `local` volume must be a directory inside its disk, not the mount point, so that the pod waits while the
# disk is not mounted.
storage:
  size: 12Gi
  className: ""

# Additional settings, as environment variables of the container, such as TROUPE_BACKUP__REPOSITORY.
env: []
# Additional volumes of the pod and their mounts, such as a TLS certificate or a directory for backups. A node reloads a
# renewed certificate automatically, unless the mount has a `subPath`: see docs/how-to/containers.md.
extraVolumes: []
extraVolumeMounts: []

# Your entries in podAnnotations and podSecurityContext are merged with the defaults below. Set an entry to `null` to
# remove it.
podAnnotations:
  cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: marker
  prometheus.io/scrape: "true"
  prometheus.io/port: "3903"
# The node can run as any user, but choose the user before the first start, because it owns the node's files. If the
# platform assigns the ids, as OpenShift does, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # By default, Kubernetes changes the group of every file at each mount. That changes the store's ctime, and the node
  # would treat the store as restored from a copy.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

resources:
  requests:
    cpu: 500m
    memory: 1Gi
nodeSelector: {}
tolerations: []

# The namespace that may connect to the admin port. Set it to the namespace of your Prometheus and your admin tools.
adminNamespace: monitoring

# Allows `helm upgrade` even if a node is not ready, or if `replicas` is lower than the number of existing nodes or
# volumes.
force: false
