# The cluster's shared secret and its first access key. Do not apply this file: create the secret from new random values
# instead, and keep them.
#
#   kubectl create secret generic troupe --from-literal=rpc_secret="$(openssl rand -hex 32)" \
#     --from-literal=default_key="GK$(openssl rand -hex 12):$(openssl rand -hex 32)"
apiVersion: v1
kind: Secret
metadata:
  name: troupe
type: Opaque
stringData:
  rpc_secret: replace me by 64 hex digits
  default_key: replace me by GK and 24 hex digits, a colon, and 64 hex digits
