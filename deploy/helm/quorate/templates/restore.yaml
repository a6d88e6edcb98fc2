{{- /* One job for each member's volume. The old data is only moved aside, so a mistaken restore can be undone. */ -}}
{{- if (.Values.restore).from }}
{{- $name := include "quorate.name" . }}
{{- $isOnVolume := include "quorate.isOnVolume" (list "restore.from" .Values.restore.from) }}
{{- range $index, $_ := .Values.members }}
{{- $restores := eq $index 0 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore-{{ $.Release.Revision }}-{{ $index }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate-restore
        app.kubernetes.io/instance: {{ $.Release.Name }}
    spec:
      restartPolicy: Never
      {{- include "quorate.pod" $ | nindent 6 }}
      containers:
        - name: restore
          {{- include "quorate.container" $ | nindent 10 }}
          command:
            - sh
            - -euc
            - |
              cd /var/lib/quorate
              {{- if $restores }}
              rm -rf restored
              quorate backup restore --from "$FROM" ${AT:+--at "$AT"} --data-dir "$PWD/restored" -- --config /etc/quorate/{{ $name }}-0.toml
              {{- end }}
              # The lock is free once the member has stopped.
              if [ -d data ]; then flock data/LOCK mv data "data.$(date +%Y%m%d-%H%M%S)"; fi
              {{- if $restores }}
              mv restored data
              {{- end }}
          {{- if $restores }}
          env:
            - {name: FROM, value: {{ quote $.Values.restore.from }}}
            {{- with $.Values.restore.at }}
            {{- /* Helm parses a zxid from a values file as a float. */}}
            - {name: AT, value: {{ if kindIs "float64" . }}{{ int64 . | quote }}{{ else }}{{ quote . }}{{ end }}}
            {{- end }}
          {{- with ($.Values.backup).envSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          {{- with $.Values.resources }}
          resources: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: configuration, mountPath: /etc/quorate, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if and $restores $isOnVolume }}
            - {name: backup, mountPath: /backup}
            {{- end }}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-{{ $name }}-{{ $index }}}
        - name: configuration
          configMap: {name: {{ $name }}}
        - {name: tmp, emptyDir: {}}
        {{- if and $restores $isOnVolume }}
        - name: backup
          persistentVolumeClaim: {claimName: {{ $name }}-backup}
        {{- end }}
{{- end }}
{{- end }}
