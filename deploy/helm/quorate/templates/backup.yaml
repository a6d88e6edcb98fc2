{{- if (.Values.backup).enabled }}
{{- $name := include "quorate.name" . }}
{{- $backup := .Values.backup }}
{{- $isOnVolume := include "quorate.isOnVolume" (list "backup.to" $backup.to) }}
{{- if and $backup.keep (not (regexMatch "^[0-9]{1,11}(ms|s|m|h|d)$" $backup.keep)) }}
{{- fail "backup.keep: must be a whole number with the unit ms, s, m, h or d, such as 30d" }}
{{- end }}
{{- range $backup.encryptTo }}
{{- if not (regexMatch "^age1[a-z0-9]{58,}$" .) }}
{{- fail "backup.encryptTo: each item must be a public key, as `age-keygen -y` prints it" }}
{{- end }}
{{- end }}
{{- if $isOnVolume }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{- include "quorate.metadata" (list . (print $name "-backup")) | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with $backup.storage.className }}
  storageClassName: {{ . }}
  {{- end }}
  resources:
    requests:
      storage: {{ $backup.storage.size }}
---
{{- end }}
# The job stores a token here.
apiVersion: v1
kind: Secret
metadata: {{- include "quorate.metadata" (list . (print $name "-backup-token")) | nindent 2 }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "quorate.metadata" (list . (print $name "-backup")) | nindent 2 }}
spec:
  replicas: 1
  # Only one process may write to a backup.
  strategy: {type: Recreate}
  # These labels differ from the members', so that the services and the disruption budget do not select this pod.
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate-backup
      app.kubernetes.io/instance: {{ .Release.Name }}
  template:
    metadata:
      labels: {{- include "quorate.labels" (list . "quorate-backup" .Values.podLabels) | nindent 8 }}
        quorate/claim: {{ $name }}-backup
    spec:
      serviceAccountName: {{ .Values.serviceAccount.name | default $name }}
      automountServiceAccountToken: false
      {{- include "quorate.pod" . | nindent 6 }}
      containers:
        - name: backup
          {{- include "quorate.container" . | nindent 10 }}
          command: {{- include "quorate.script" (list . "backup") | nindent 12 }}
          args: [backup, run, --to, {{ quote $backup.to }}{{ with $backup.keep }}, --keep, {{ quote . }}{{ end }}
            {{- range $backup.encryptTo }}, --encrypt-to, {{ quote . }}{{ end }}]
          env:
            - {name: QUORATE_ENDPOINTS, value: "{{ $name }}:7400"}
            - {name: POD_HOST, value: {{ $name }}-0.{{ include "quorate.domain" . }}}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- with $backup.envSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          {{- with $backup.resources }}
          resources: {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            # A snapshot is held here on its way to or from S3.
            - {name: tmp, mountPath: /tmp}
            - {name: token, mountPath: /etc/quorate-token, readOnly: true}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
            {{- if $isOnVolume }}
            - {name: backup, mountPath: /backup}
            {{- end }}
            {{- if $backup.tlsSecret }}
            - {name: certificates, mountPath: /etc/quorate-tls, readOnly: true}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: token, secret: {secretName: {{ $name }}-backup-token, defaultMode: 0440}}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
        {{- if $isOnVolume }}
        - name: backup
          persistentVolumeClaim: {claimName: {{ $name }}-backup}
        {{- end }}
        {{- with $backup.tlsSecret }}
        - name: certificates
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
{{- end }}
