# Who may connect, if the cluster's network plugin enforces policies. The kubelet's probes are always allowed.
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
    # Any client: requests are signed.
    - ports:
        - port: 3904
    # Only the other nodes.
    - ports:
        - port: 3901
      from:
        - podSelector:
            matchLabels: {{ include "troupe.labels" . }}
    # Only Prometheus and admin tools.
    - ports:
        - port: 3903
      from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: {{ .Values.adminNamespace | quote }}
