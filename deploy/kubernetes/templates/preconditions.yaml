{{- if eq (int .Values.replicas) 2 }}
  {{- fail "with two nodes, every drain or upgrade stops writes: set replicas to 1, or to 3 or more" }}
{{- end }}
{{- /* Check readiness here, because a StatefulSet with parallel pod management replaces its last pod even while another pod is down. */}}
{{- $nodes := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- if and $nodes (not .Values.force) }}
  {{- $ready := int $nodes.status.readyReplicas }}
  {{- $all := int $nodes.spec.replicas }}
  {{- if lt (int .Values.replicas) $all }}
    {{- fail "the last nodes may still hold data: run `troupe layout remove` and `troupe layout apply`, wait for `troupe healthcheck --wait 1h`, then add --set force=true" }}
  {{- else if and (gt $ready 0) (lt $ready $all) }}
    {{- fail (printf "only %d of %d nodes are ready, and restarting another may stop the service: repair the others first, run `helm rollback`, or add --set force=true" $ready $all) }}
  {{- end }}
{{- else if not .Values.force }}
  {{- $claim := printf "data-%s-%d" .Release.Name (int .Values.replicas) }}
  {{- if lookup "v1" "PersistentVolumeClaim" .Release.Namespace $claim }}
    {{- fail (printf "the volume %s is left from a release with more nodes, which may hold the quorum: set replicas as before or, if those nodes have left the layout, add --set force=true" $claim) }}
  {{- end }}
{{- end }}
