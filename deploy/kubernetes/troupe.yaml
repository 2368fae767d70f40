# Three nodes, each with a copy of everything. Create the shared secret and the first access key once, and keep them:
#
#   kubectl create secret generic troupe --from-literal=rpc_secret="$(openssl rand -hex 32)" \
#     --from-literal=default_key="GK$(openssl rand -hex 12):$(openssl rand -hex 32)"
#   kubectl apply -f deploy/kubernetes/
#
# The image is the one of deploy/Dockerfile, pushed to where the cluster finds it. The pods find each other by their names, create the
# first layout, and then the bucket `data` and the key. Clients inside the cluster use http://troupe:3904.
apiVersion: v1
kind: ConfigMap
metadata:
  name: troupe
  labels:
    app.kubernetes.io/name: troupe
data:
  troupe.toml: |
    metadata_dir = "/var/lib/troupe"
    replication_factor = 3
    rpc_bind_addr = "[::]:3901"
    rpc_secret_file = "/etc/troupe-secrets/rpc_secret"
    # The volume's mode lets the pod's group read them, and nobody else.
    allow_world_readable_secrets = true
    bootstrap_peers = ["troupe-0.troupe-nodes:3901", "troupe-1.troupe-nodes:3901", "troupe-2.troupe-nodes:3901"]

    [k2v_api]
    api_bind_addr = "[::]:3904"

    # For probes and Prometheus. Without a token it serves only health and metrics.
    [admin]
    api_bind_addr = "[::]:3903"

    [troupe]
    bootstrap_expect = 3
    capacity = "10G"
---
# The names of the pods. Nodes must reach each other before they are ready, because readiness needs a quorum.
apiVersion: v1
kind: Service
metadata:
  name: troupe-nodes
  labels:
    app.kubernetes.io/name: troupe
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: troupe
  ports:
    - name: rpc
      port: 3901
---
# The service for clients: any ready node answers any request.
apiVersion: v1
kind: Service
metadata:
  name: troupe
  labels:
    app.kubernetes.io/name: troupe
spec:
  selector:
    app.kubernetes.io/name: troupe
  ports:
    - name: k2v
      port: 3904
      targetPort: k2v
---
# Who may connect, if the cluster's network plugin enforces policies. The kubelet's probes are always allowed.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: troupe
  labels:
    app.kubernetes.io/name: troupe
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: troupe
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
            matchLabels:
              app.kubernetes.io/name: troupe
    # The admin port: name the namespace of your Prometheus and your admin tools.
    - ports:
        - port: 3903
      from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
---
# Keep a quorum of two while machines are drained.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: troupe
  labels:
    app.kubernetes.io/name: troupe
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: troupe
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: troupe
  labels:
    app.kubernetes.io/name: troupe
spec:
  serviceName: troupe-nodes
  replicas: 3
  # No node gets ready before it has found the others.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/name: troupe
  template:
    metadata:
      labels:
        app.kubernetes.io/name: troupe
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "3903"
    spec:
      # Nodes never call the Kubernetes API.
      automountServiceAccountToken: false
      # The variables for the service `troupe`, such as TROUPE_PORT, would look like misspelt settings.
      enableServiceLinks: false
      # A stopping node reports that it is not ready for five seconds, then drains for ten at most.
      terminationGracePeriodSeconds: 40
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: troupe
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: troupe
      containers:
        - name: troupe
          image: troupe:latest
          args: ["server"]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # Machines fail independently, so each is its own zone. This applies to the first layout.
            - name: TROUPE_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            - name: TROUPE_RPC_PUBLIC_ADDR
              value: $(POD_NAME).troupe-nodes:3901
            # The time that the readiness probe and the services need to stop sending requests to a stopping node.
            - name: TROUPE_STOP_DELAY_SECONDS
              value: "5"
            - name: TROUPE_DEFAULT_BUCKET
              value: data
            - name: TROUPE_DEFAULT_KEY_FILE
              value: /etc/troupe-secrets/default_key
          ports:
            - name: rpc
              containerPort: 3901
            - name: admin
              containerPort: 3903
            - name: k2v
              containerPort: 3904
          # Allow ten minutes, because a store may first have to replay its journal.
          startupProbe:
            httpGet:
              path: /livez
              port: admin
            periodSeconds: 5
            failureThreshold: 120
          # Checks only that the process responds. A restart would not help with failures of other nodes.
          livenessProbe:
            httpGet:
              path: /livez
              port: admin
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Checks that the node reaches a quorum, has caught up with its shards, and is not about to stop. The disruption
          # budget and rolling updates rely on it.
          readinessProbe:
            httpGet:
              path: /readyz?readOnly=true
              port: admin
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1
          resources:
            requests:
              cpu: 500m
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/troupe
            - name: config
              mountPath: /etc/troupe.toml
              subPath: troupe.toml
            - name: secrets
              mountPath: /etc/troupe-secrets
              readOnly: true
      volumes:
        - name: config
          configMap:
            name: troupe
        - name: secrets
          secret:
            secretName: troupe
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 12Gi
