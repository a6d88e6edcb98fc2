{{/* A syncer's account and pods. Takes the context, the key of its values, the suffix of its name, and its arguments. */}}
{{- define "quorate.syncer" }}
{{- $key := index . 1 }}
{{- $suffix := index . 2 }}
{{- $arguments := index . 3 }}
{{- with first . }}
{{- $members := include "quorate.name" . }}
{{- $name := print $members "-" $suffix }}
{{- $sync := get .Values $key }}
{{- if and (eq (toString (.Values.settings).client_tls) "required") (not $sync.tlsSecret) }}
{{- fail (print $key ".tlsSecret: is required, because settings.client_tls is required") }}
{{- end -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "quorate.metadata" (list . $name) | nindent 2 }}
---
{{- $selector := dict "app.kubernetes.io/name" (print "quorate-" $suffix) "app.kubernetes.io/instance" .Release.Name }}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "quorate.metadata" (list . $name) | nindent 2 }}
spec:
  replicas: {{ int $sync.replicas }}
  selector:
    matchLabels: {{ toJson $selector }}
  template:
    metadata:
      labels: {{- include "quorate.labels" (list . (print "quorate-" $suffix) .Values.podLabels) | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: {{ eq $key "sync" }}
      {{- include "quorate.pod" . | nindent 6 }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ toJson $selector }}
      containers:
        - name: sync
          {{- include "quorate.container" . | nindent 10 }}
          command: {{- include "quorate.script" (list . "sync") | nindent 12 }}
          args: {{ concat $arguments (list (print "--source=" $sync.source) (print "--stale-after=" $sync.staleAfter)) | toJson }}
          env:
            - {name: SOURCE, value: {{ quote $sync.source }}}
            - {name: QUORATE_ENDPOINTS, value: {{ $sync.endpoints | default (print $members ":7400") | quote }}}
            - {name: QUORATE_AUTH, value: "@/etc/quorate-token/token"}
            {{- if not $sync.endpoints }}
            - {name: POD_HOST, value: {{ $members }}-0.{{ include "quorate.domain" . }}}
            {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          resources: {{ toJson ($sync.resources | default dict) }}
          volumeMounts:
            - {name: token, mountPath: /etc/quorate-token, readOnly: true}
            {{- if $sync.tlsSecret }}
            - {name: certificates, mountPath: /etc/quorate-tls, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: token
          projected:
            sources: [{serviceAccountToken: {audience: {{ quote .Values.jwt.audience }}, path: token}}]
        {{- with $sync.tlsSecret }}
        - {name: certificates, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
{{- end }}
