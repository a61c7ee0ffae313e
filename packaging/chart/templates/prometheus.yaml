{{- if .Values.prometheus.enabled }}
{{- $labels := mergeOverwrite (include "cryptorun.labels" . | fromYaml) .Values.prometheus.labels }}
{{- $secret := include "cryptorun.identity" (dict "root" . "owner" "prometheus") | fromJson }}
{{- /* The rules compare the regions, so a PodMonitor of this region's pods would raise false alerts. */}}
{{- range $role, $targets := .Values.prometheus.targets }}
---
apiVersion: monitoring.coreos.com/v1alpha1
kind: ScrapeConfig
metadata:
  name: {{ $.Release.Name }}-{{ $role }}
  labels: {{ toJson $labels }}
spec:
  jobName: cryptorun-{{ $role }}
  scheme: HTTPS
  scrapeInterval: 15s
  tlsConfig:
    ca: { secret: { name: {{ quote $secret.name }}, key: {{ quote $secret.ca }} } }
    cert: { secret: { name: {{ quote $secret.name }}, key: {{ quote $secret.cert }} } }
    keySecret: { name: {{ quote $secret.name }}, key: {{ quote $secret.key }} }
  staticConfigs:
    - targets: {{ toJson $targets }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson $labels }}
spec: {{- .Files.Get "alerts.yaml" | nindent 2 }}
{{- end }}
