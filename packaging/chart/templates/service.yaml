apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "cryptorun.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  # A node becomes ready only after its peers have reached it, and hands over leadership while it terminates.
  publishNotReadyAddresses: true
  selector: {{- include "cryptorun.selector" . | nindent 4 }}
  # Each port leads to the pod that has a port of that name.
  ports:
    {{- range $name, $offset := dict "admin-api" 0 "raft" 1 "data-api" 10 "replication" 11 }}
    - { name: {{ $name }}, port: {{ add $.Values.basePort $offset }}, targetPort: {{ $name }} }
    {{- end }}
  {{- with .Values.service.spec }}{{ toYaml . | nindent 2 }}{{ end }}
