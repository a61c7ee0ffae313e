{{- if .Values.backup.enabled }}
{{- $arguments := dict "root" . "role" "worker" "backups" true }}
{{- $isExisting := (.Values.backup.existingSecret).name }}
{{- $identity := include "cryptorun.identity" (dict "root" . "owner" "backup") | fromJson }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
  labels: {{- include "cryptorun.labels" . | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  suspend: {{ not (empty .Values.worker.maintenanceImage) }}
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: {{ int (.Values.backup.deadlineSeconds | default 72000) }}
      template:
        metadata:
          # Another name keeps this pod out of the Service and the disruption budget.
          {{- $own := dict "app.kubernetes.io/name" "cryptorun-backup" "app.kubernetes.io/instance" .Release.Name }}
          labels: {{ include "cryptorun.podLabels" (dict "root" . "role" "worker" "own" $own) }}
        spec:
          {{- omit (include "cryptorun.pod" $arguments | fromYaml) "affinity" | toYaml | nindent 10 }}
          restartPolicy: Never
          # Only pods on the worker's machine can share its volume.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector:
                    matchLabels: {{- include "cryptorun.selector" . | nindent 22 }}
                      app.kubernetes.io/component: worker
          containers:
            - name: backup
              image: {{ include "cryptorun.image" . }}
              {{- if $isExisting }}
              args: [backup, create, --endpoints, {{ join "," .Values.prometheus.targets.node | quote }},
                --ca, /run/cryptorun/{{ $identity.ca }}, --cert, /run/cryptorun/{{ $identity.cert }},
                --key, /run/cryptorun/{{ $identity.key }}]
              {{- else }}
              args: [backup, create, --context, /run/cryptorun]
              {{- end }}
              resources: {{ toJson .Values.backup.resources }}
              {{- include "cryptorun.container" $arguments | nindent 14 }}
                - { name: identity, mountPath: /run/cryptorun, readOnly: true }
          volumes: {{- include "cryptorun.volumes" $arguments | nindent 12 }}
            - name: data
              persistentVolumeClaim: { claimName: data-{{ .Release.Name }}-worker-0 }
            - name: identity
              secret: { secretName: {{ quote $identity.name }}, defaultMode: 0440 }
{{- end }}
