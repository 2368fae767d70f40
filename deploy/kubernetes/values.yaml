image:
  # Where you have pushed the image. Required.
  repository: ""
  # By default, the chart's version.
  tag: ""
imagePullSecrets: []

# A Secret with `rpc_secret` and `default_key`; by default, the one with the release's name. You create it, so no upgrade
# or removal changes it. All its keys are files in /etc/troupe-secrets. If it has `metrics_token`, metrics need that token.
secretName: ""
# The bucket that a new cluster creates for that key.
bucket: data

# Nodes, each on its own machine: one, or at least three. A new cluster keeps three copies, and a single node one. A node that is
# added later is not ready until `troupe layout assign` gives it a role. When you grow from one node, also run
# `troupe layout config --replication-factor 3`: see docs/how-to/containers.md.
replicas: 3

# The volume of each node. Kubernetes refuses later changes here: resize each PersistentVolumeClaim instead.
# A `local` volume must name a folder inside its disk, not the mount point. The pod then waits while the disk is not mounted.
storage:
  size: 12Gi
  className: ""

# Further settings, as variables of the container, such as TROUPE_BACKUP__REPOSITORY.
env: []
# Further volumes of the pod and their mounts, such as a TLS certificate or a folder for backups.
# A node reloads a renewed certificate by itself, unless the mount has a `subPath`: see docs/how-to/containers.md.
extraVolumes: []
extraVolumeMounts: []

# Your entries in these two maps are added to the ones here, and `null` removes one.
podAnnotations:
  prometheus.io/scrape: "true"
  prometheus.io/port: "3903"
# Any user will do, but choose it before the first start: it owns the node's files. Where the platform assigns the ids, as
# OpenShift does, set all three to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # By default each mount changes the group of every file. A node takes a store whose change time differs for a restored one.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

resources:
  requests:
    cpu: 500m
    memory: 1Gi
nodeSelector: {}
tolerations: []

# The namespace that may reach the admin port: that of your Prometheus and your admin tools.
adminNamespace: monitoring

# Lets `helm upgrade` go ahead although a node is not ready, or `replicas` is lower than the number of nodes or of their volumes.
force: false
