{{- if (.Values.backup).enabled }}
{{- $name := include "quorate.name" . }}
{{- $backup := .Values.backup }}
{{- $isOnVolume := include "quorate.isOnVolume" (list "backup.to" $backup.to) }}
{{- if $isOnVolume }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-backup
  labels: {{- include "quorate.labels" . | nindent 4 }}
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
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-backup
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  replicas: {{ if (.Values.restore).from }}0{{ else }}1{{ end }}
  # Only one process may write to a backup.
  strategy: {type: Recreate}
  # These labels differ from the members', so that the services and the disruption budget do not select this pod.
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate-backup
      app.kubernetes.io/instance: {{ .Release.Name }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate-backup
        app.kubernetes.io/instance: {{ .Release.Name }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      containers:
        - name: backup
          {{- include "quorate.container" . | nindent 10 }}
          command: [quorate]
          args: [backup, run, --to, {{ quote $backup.to }}{{ with $backup.keep }}, --keep, {{ quote . }}{{ end }}]
          env:
            - {name: QUORATE_ENDPOINTS, value: "{{ $name }}:7400"}
            {{- if $backup.tlsSecret }}
            - {name: QUORATE_TLS_CA, value: /etc/quorate-tls/ca.pem}
            - {name: QUORATE_TLS_CERT, value: /etc/quorate-tls/backup.pem}
            - {name: QUORATE_TLS_KEY, value: /etc/quorate-tls/backup-key.pem}
            {{- end }}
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
            {{- if $isOnVolume }}
            - {name: backup, mountPath: /backup}
            {{- end }}
            {{- if $backup.tlsSecret }}
            - {name: certificates, mountPath: /etc/quorate-tls, readOnly: true}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if $isOnVolume }}
        - name: backup
          persistentVolumeClaim: {claimName: {{ $name }}-backup}
        {{- end }}
        {{- with $backup.tlsSecret }}
        - name: certificates
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
{{- end }}
