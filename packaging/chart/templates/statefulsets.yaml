{{- $ports := dict "node" (list "admin-api" "raft" "health") "worker" (list "data-api" "replication" "health") }}
{{- range $role := list "node" "worker" }}
{{- $process := get $.Values $role }}
{{- $backups := eq $role "worker" }}
{{- $arguments := dict "root" $ "role" $role "backups" $backups }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $.Release.Name }}-{{ $role }}
  labels: {{- include "cryptorun.labels" $ | nindent 4 }}
spec:
  # A second pod would have the same identity.
  replicas: 1
  serviceName: {{ $.Release.Name }}
  # With the default policy, an update would never replace a pod that is not ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "cryptorun.selector" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $role }}
  template:
    metadata:
      {{- $own := set (include "cryptorun.labels" $ | fromYaml) "app.kubernetes.io/component" $role }}
      labels: {{ include "cryptorun.podLabels" (dict "root" $ "role" $role "own" $own) }}
      annotations:
        # New settings restart the pod. New certificates do not.
        checksum/settings: {{ print (include "cryptorun.settings" $arguments) (ternary $.Values.dataSources "" (eq $role "worker")) | sha256sum }}
        {{- with $process.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- $pod := include "cryptorun.pod" $arguments | fromYaml }}
      {{- if $process.maintenanceImage }}
      {{- /* As process 1, `sleep` ignores SIGTERM. */}}
      {{- $_ := set $pod "terminationGracePeriodSeconds" 1 }}
      {{- end }}
      {{- toYaml $pod | nindent 6 }}
      containers:
        - name: {{ $role }}
          {{- if $process.maintenanceImage }}
          image: {{ $process.maintenanceImage | quote }}
          command: [sleep, "2147483647"]
          {{- else }}
          image: {{ include "cryptorun.image" $ }}
          args: [{{ $role }}, --config, /etc/cryptorun/{{ $role }}.yaml]
          ports:
            {{- range $offset, $name := get $ports $role }}
            - { name: {{ $name }}, containerPort: {{ add $.Values.basePort $offset (ternary 10 0 (eq $role "worker")) }} }
            {{- end }}
          # Opening large logs can take minutes.
          startupProbe: { httpGet: { path: /live, port: health }, periodSeconds: 1, failureThreshold: 600 }
          livenessProbe: { httpGet: { path: /live, port: health }, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6 }
          readinessProbe: { httpGet: { path: /ready, port: health }, periodSeconds: 3, timeoutSeconds: 3 }
          {{- end }}
          resources: {{ toJson $process.resources }}
          {{- include "cryptorun.container" $arguments | nindent 10 }}
      volumes: {{- include "cryptorun.volumes" $arguments | nindent 8 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $process.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: { requests: { storage: {{ $process.storage }} } }
{{- end }}
