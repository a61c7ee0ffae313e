{{- if and .Values.secretsRegion (ne .Values.secretsRegion .Values.region) }}
{{- fail (printf "secrets.yaml is for %s, and values.yaml for %s; pass both files of one region" .Values.secretsRegion (.Values.region | default "no region")) }}
{{- end }}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-node" .Release.Name) | dig "data" "node.yaml" "" | fromYaml }}
{{- if and $installed.region .Values.region (ne $installed.region .Values.region) }}
{{- fail (printf "this release runs %s, and values.yaml is for %s; check --kube-context" $installed.region .Values.region) }}
{{- end }}
{{- range $role := list "node" "worker" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $.Release.Name }}-{{ $role }}
  labels: {{- include "cryptorun.labels" $ | nindent 4 }}
data:
  {{ $role }}.yaml: {{ include "cryptorun.settings" (dict "root" $ "role" $role) | toJson }}
  {{- if and (eq $role "worker") $.Values.dataSources }}
  data_sources.yaml: {{ toJson $.Values.dataSources }}
  {{- end }}
{{- end }}
{{- $feature := .Values.prometheus }}
{{- if and .Values.secrets $feature.enabled (not ($feature.existingSecret).name) (not (hasKey .Values.secrets "prometheus")) }}
{{- fail "secrets.yaml has no key for prometheus; enable it in deploy.yaml, and render again" }}
{{- end }}
{{- range $name, $files := .Values.secrets }}
{{- if $.Values.AsMap | dig $name "existingSecret" "name" "" }}
{{- $files = pick $files "crl.pem" }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $.Release.Name }}-{{ $name }}
  labels: {{- include "cryptorun.labels" $ | nindent 4 }}
  annotations:
    # An upgrade that omits secrets.yaml must not delete the Secrets.
    helm.sh/resource-policy: keep
data:
  {{- range $file, $text := $files }}
  {{ $file }}: {{ b64enc $text }}
  {{- end }}
{{- end }}
