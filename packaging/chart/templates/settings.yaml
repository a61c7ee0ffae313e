{{- range $role := list "node" "worker" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $.Release.Name }}-{{ $role }}
  labels: {{- include "cryptorun.labels" $ | nindent 4 }}
data:
  {{ $role }}.yaml: {{ required "pass the region's values.yaml from `cryptorun deploy render`" (get $.Values $role).settings | toJson }}
  {{- if and (eq $role "worker") $.Values.dataSources }}
  data_sources.yaml: {{ toJson $.Values.dataSources }}
  {{- end }}
{{- end }}
{{- range $name := list "backup" "prometheus" }}
{{- if and $.Values.secrets (get $.Values $name).enabled (not (hasKey $.Values.secrets $name)) }}
{{- fail (printf "secrets.yaml has no key for %s; enable it in deploy.yaml, and render again" $name) }}
{{- end }}
{{- end }}
{{- range $name, $files := .Values.secrets }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $.Release.Name }}-{{ $name }}
  labels: {{- include "cryptorun.labels" $ | nindent 4 }}
  annotations:
    # An upgrade that omits secrets.yaml must not delete the keys.
    helm.sh/resource-policy: keep
data:
  {{- range $file, $text := $files }}
  {{ $file }}: {{ b64enc $text }}
  {{- end }}
{{- end }}
