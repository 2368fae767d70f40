# Restricts who may connect to the nodes, if the cluster's network plugin enforces policies. The kubelet's probes are
# always allowed.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "troupe.labels" . }}
spec:
  podSelector:
    matchLabels: {{ include "troupe.labels" . }}
  policyTypes: [Ingress]
  ingress:
    # The K2V port is open to any client, because requests are signed.
    - ports:
        - port: 3904
    # The RPC port is open only to the other nodes.
    - ports:
        - port: 3901
      from:
        - podSelector:
            matchLabels: {{ include "troupe.labels" . }}
    # The admin port is open only to Prometheus and admin tools.
    - ports:
        - port: 3903
      from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: {{ .Values.adminNamespace | quote }}
