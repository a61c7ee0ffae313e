{{- if (.Values.networkPolicy).enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "cryptorun.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "cryptorun.selector" . | nindent 6 }}
  # Outgoing connections are not restricted, because the venues' addresses change.
  policyTypes: [Ingress]
  ingress:
    # These ports require a client certificate. Kubernetes always admits the kubelet's probes.
    - ports:
        {{- range $offset := list 0 1 10 11 }}
        - { protocol: TCP, port: {{ add $.Values.basePort $offset }} }
        {{- end }}
      {{- with .Values.networkPolicy.from }}
      from:
        # The region's own pods.
        - podSelector: { matchLabels: { app.kubernetes.io/instance: {{ $.Release.Name | quote }} } }
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- with .Values.networkPolicy.healthFrom }}
    - ports:
        {{- range $offset := list 2 12 }}
        - { protocol: TCP, port: {{ add $.Values.basePort $offset }} }
        {{- end }}
      from: {{ toJson . }}
    {{- end }}
{{- end }}
