{{/* The labels of every resource. They contain no version, because they are also used as selectors, which are immutable. */}}
{{- define "troupe.labels" -}}
{{ dict "app.kubernetes.io/name" "troupe" "app.kubernetes.io/instance" .Release.Name | toJson }}
{{- end }}
