# Keep a quorum while machines are drained.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "troupe.labels" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "troupe.labels" . }}
