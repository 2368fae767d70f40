{{/* They are also selectors, which cannot change, so they hold no version. */}}
{{- define "troupe.labels" -}}
{{ dict "app.kubernetes.io/name" "troupe" "app.kubernetes.io/instance" .Release.Name | toJson }}
{{- end }}
