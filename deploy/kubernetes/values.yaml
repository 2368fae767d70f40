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
storage:
  size: 12Gi
  className: ""

# Further settings, as variables of the container, such as TROUPE_BACKUP__REPOSITORY.
env: []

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
