{{- $peers := list }}
{{- range until (int .Values.replicas) }}
  {{- $peers = append $peers (printf "%s-%d.%s-nodes:3901" $.Release.Name . $.Release.Name) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "troupe.labels" . }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ .Values.replicas }}
  # Start all pods at once, because no node becomes ready before it has connected to the other nodes.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels: {{ include "troupe.labels" . }}
  template:
    metadata:
      labels: {{ include "troupe.labels" . }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      # Nodes never call the Kubernetes API.
      automountServiceAccountToken: false
      # Kubernetes would otherwise set variables such as TROUPE_PORT for the service `troupe`, which the node would
      # treat as misspelt settings.
      enableServiceLinks: false
      # A stopping node reports for five seconds that it is not ready, then waits at most ten seconds for requests in
      # flight.
      terminationGracePeriodSeconds: 40
      securityContext: {{ toJson .Values.podSecurityContext }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ include "troupe.labels" . }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "troupe.labels" . }}
      containers:
        - name: troupe
          image: {{ required "set image.repository to where you have pushed the image" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
          args: ["server"]
          # These override the image's /etc/troupe.toml.
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # Machines fail independently, so each machine is its own zone. This setting affects only the first layout.
            - name: TROUPE_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            - name: TROUPE_RPC_PUBLIC_ADDR
              value: $(POD_NAME).{{ .Release.Name }}-nodes:3901
            - name: TROUPE_RPC_SECRET_FILE
              value: /etc/troupe-secrets/rpc_secret
            # The secret files are readable by the pod's group, which the node rejects by default. Nobody else can read
            # them.
            - name: TROUPE_ALLOW_WORLD_READABLE_SECRETS
              value: "true"
            {{- if gt (len $peers) 1 }}
            - name: TROUPE_BOOTSTRAP_PEERS
              value: {{ join "," $peers }}
            {{- end }}
            - name: TROUPE_BOOTSTRAP_EXPECT
              value: {{ .Values.replicas | quote }}
            - name: TROUPE_REPLICATION_FACTOR
              value: {{ min 3 .Values.replicas | quote }}
            - name: TROUPE_CAPACITY
              value: {{ .Values.storage.size }}B
            # The admin port serves the probes and Prometheus. Without a token, only health checks and metrics are
            # accessible.
            - name: TROUPE_ADMIN__API_BIND_ADDR
              value: "[::]:3903"
            # Metrics require a token only if the Secret contains `metrics_token`.
            - name: TROUPE_ADMIN__METRICS_REQUIRE_TOKEN
              value: "false"
            - name: TROUPE_ADMIN__METRICS_TOKEN
              valueFrom:
                secretKeyRef:
                  name: {{ .Values.secretName | default .Release.Name }}
                  key: metrics_token
                  optional: true
            # The time that the readiness probe and the services need to stop sending requests to a stopping node.
            - name: TROUPE_STOP_DELAY_SECONDS
              value: "5"
            - name: TROUPE_DEFAULT_BUCKET
              value: {{ .Values.bucket | quote }}
            - name: TROUPE_DEFAULT_KEY_FILE
              value: /etc/troupe-secrets/default_key
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - name: rpc
              containerPort: 3901
            - name: admin
              containerPort: 3903
            - name: k2v
              containerPort: 3904
          # Allow ten minutes for a slow machine. A node that replays its journal or salvages a damaged store already
          # responds on this path, so neither this probe nor the next one interrupts that work.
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
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/troupe
            - name: marker
              mountPath: /var/tmp
            - name: secrets
              mountPath: /etc/troupe-secrets
              readOnly: true
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        # The node records here that it has been created. The record outlasts a reboot of the machine, so the node then
        # fails to start if the disk of its data is not mounted.
        - name: marker
          emptyDir: {}
        - name: secrets
          secret:
            secretName: {{ .Values.secretName | default .Release.Name }}
            defaultMode: 0440
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
