{{/* Selects the pods of the node and the worker. */}}
{{- define "cryptorun.selector" -}}
app.kubernetes.io/name: cryptorun
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "cryptorun.labels" -}}
{{ include "cryptorun.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "cryptorun.image" -}}
{{ required "set `kubernetes.image` in deploy.yaml, and pass the region's values.yaml" .Values.image | quote }}
{{- end }}

{{/* Takes `root` and `role`. Gives the fields of a pod's spec that the values can extend. */}}
{{- define "cryptorun.pod" -}}
{{- /* Without OnRootMismatch, every start would visit each stored file and open it to the group. */ -}}
{{- $security := dict "runAsNonRoot" true "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532
      "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") -}}
{{- $defaults := dict "securityContext" $security "automountServiceAccountToken" false "enableServiceLinks" false -}}
{{ mergeOverwrite $defaults (deepCopy .root.Values.pod) (deepCopy (get .root.Values .role).pod) | toYaml }}
{{- end }}

{{/* Takes `root`, `role` and `backups`. Ends in the list of mounts, so that the caller can add to it. */}}
{{- define "cryptorun.container" -}}
{{- $process := get .root.Values .role -}}
imagePullPolicy: {{ .root.Values.imagePullPolicy }}
env: {{ toJson $process.env }}
envFrom: {{ toJson $process.envFrom }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
volumeMounts:
  - { name: data, mountPath: /var/lib/cryptorun }
  - { name: settings, mountPath: /etc/cryptorun, readOnly: true }
  - { name: tmp, mountPath: /tmp }
  {{- range $process.volumeMounts }}
  - {{ toJson . }}
  {{- end }}
  {{- if and .backups .root.Values.backup.folder }}
  - { name: backups, mountPath: {{ .root.Values.backup.folder | quote }} }
  {{- end }}
{{- end }}

{{/* Takes `root`, `role` and `backups`. The kubelet replaces all files of a projected volume at once. */}}
{{- define "cryptorun.volumes" -}}
{{- $name := printf "%s-%s" .root.Release.Name .role -}}
- name: settings
  projected:
    defaultMode: 0440
    sources:
      - configMap: { name: {{ $name }} }
      - secret:
          name: {{ $name }}
          items:
            - { key: ca.pem, path: ca.pem }
            - { key: cert.pem, path: {{ .role }}/cert.pem }
            - { key: key.pem, path: {{ .role }}/key.pem }
      - secret:
          name: {{ $name }}
          optional: true
          items: [{ key: crl.pem, path: crl.pem }]
- name: tmp
  emptyDir: {}
{{- range (get .root.Values .role).volumes }}
- {{ toJson . }}
{{- end }}
{{- if and .backups .root.Values.backup.folder }}
- name: backups
  persistentVolumeClaim:
    claimName: {{ required "backup.claim must name the claim for backup.folder" .root.Values.backup.claim | quote }}
{{- end }}
{{- end }}
