# A headless service that gives each pod a DNS name. It includes pods that are not ready, because nodes must reach each
# other to form the quorum that readiness requires.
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
# The service for clients. Any ready node can serve any request.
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
