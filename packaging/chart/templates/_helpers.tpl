{{/* Selects the pods of the node and the worker. */}}
{{- define "cryptorun.selector" -}}
app.kubernetes.io/name: cryptorun
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "cryptorun.labels" -}}
{{ include "cryptorun.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* Takes `root`, `role` and `own`. The chart's own labels win, because selectors depend on them. */}}
{{- define "cryptorun.podLabels" -}}
{{- $given := list .root.Values.podLabels (get .root.Values .role).podLabels .own | compact -}}
{{- $labels := dict -}}
{{- range $given }}{{ $labels = mergeOverwrite $labels . }}{{ end -}}
{{ toJson $labels }}
{{- end }}

{{/* Takes `root` and `owner`. Gives the name of the Secret with the owner's certificate, and its three keys. */}}
{{- define "cryptorun.identity" -}}
{{- $existing := (get .root.Values .owner).existingSecret | default dict -}}
{{- if $existing.name -}}
{{ merge dict $existing (dict "cert" "tls.crt" "key" "tls.key" "ca" "ca.crt") | toJson }}
{{- else -}}
{{ dict "name" (printf "%s-%s" .root.Release.Name .owner) "cert" "cert.pem" "key" "key.pem" "ca" "ca.pem" | toJson }}
{{- end }}
{{- end }}

{{/* Takes `root` and `role`. A worker's first control address is its own region's node. It becomes the Service, because
many load balancers do not return a connection to the cluster that it came from. */}}
{{- define "cryptorun.settings" -}}
{{- $text := required "pass the region's values.yaml from `cryptorun deploy render`" (get .root.Values .role).settings -}}
{{- $own := printf "control:\n- %s:%d" .root.Release.Name (int .root.Values.basePort) -}}
{{- if not ((get .root.Values .role).existingSecret).name -}}
{{- /* The pod creates its key on its own volume. */ -}}
{{- $text = regexReplaceAll (printf "(?m)^(  (cert|key): )%s/" .role) $text "${1}/var/lib/cryptorun/tls/" -}}
{{- end -}}
{{ regexReplaceAllLiteral "(?m)^control:\n- .*$" $text $own }}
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
{{- $identity := include "cryptorun.identity" (dict "root" .root "owner" .role) | fromJson -}}
- name: settings
  projected:
    defaultMode: 0440
    sources:
      - configMap: { name: {{ $name }} }
      - secret:
          name: {{ quote $identity.name }}
          items:
            - { key: {{ quote $identity.ca }}, path: ca.pem }
            {{- if ((get .root.Values .role).existingSecret).name }}
            - { key: {{ quote $identity.cert }}, path: {{ .role }}/cert.pem }
            - { key: {{ quote $identity.key }}, path: {{ .role }}/key.pem }
            {{- else }}
            - { key: enrollment.pem, path: enrollment.pem }
            {{- end }}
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
