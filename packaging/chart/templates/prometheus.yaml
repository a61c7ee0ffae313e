{{- if .Values.prometheus.enabled }}
{{- $labels := mergeOverwrite (include "cryptorun.labels" . | fromYaml) .Values.prometheus.labels }}
{{- $secret := printf "%s-prometheus" .Release.Name }}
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
    ca: { secret: { name: {{ $secret }}, key: ca.pem } }
    cert: { secret: { name: {{ $secret }}, key: cert.pem } }
    keySecret: { name: {{ $secret }}, key: key.pem }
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
