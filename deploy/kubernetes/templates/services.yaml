# The names of the pods. Nodes must reach each other before they are ready, because readiness needs a quorum.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{ include "troupe.labels" . }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "troupe.labels" . }}
  ports:
    - name: rpc
      port: 3901
---
# The service for clients: any ready node answers any request.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "troupe.labels" . }}
spec:
  selector: {{ include "troupe.labels" . }}
  ports:
    - name: k2v
      port: 3904
      targetPort: k2v
