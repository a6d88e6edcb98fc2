{{- $name := include "quorate.name" . }}
{{- $restore := .Values.restore }}
{{- $keySecret := and $restore.from $restore.keySecret }}
{{- $at := include "quorate.text" ($restore.at | default "") }}
{{- $claim := and $restore.from (not (hasPrefix "pod/" $restore.from)) (include "quorate.isOnVolume" (list "restore.from" $restore.from)) ($restore.claim | default (print $name "-backup")) -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "quorate.job" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "quorate.labels" (list . "quorate-job" dict) | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
    # PostSync would wait for new pods, which become ready only when this job adds them.
    argocd.argoproj.io/hook: Sync
spec:
  ttlSecondsAfterFinished: 86400
  # Retry after an eviction, but not after a failure that the script reports.
  podFailurePolicy:
    rules: [{action: FailJob, onExitCodes: {containerName: job, operator: In, values: [1]}}]
  template:
    metadata:
      labels: {{- include "quorate.labels" (list . "quorate-job" .Values.podLabels) | nindent 8 }}
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 2
      serviceAccountName: {{ .Values.job.serviceAccount.name | default (print $name "-job") }}
      automountServiceAccountToken: true
      {{- include "quorate.pod" . | nindent 6 }}
      {{- if $claim }}
      # While a backup runs, only its node can mount the volume.
      affinity:
        podAffinity:
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (dict "quorate/claim" $claim)) }}
          {{- if and .Values.backup.enabled (hasPrefix "/backup/" .Values.backup.to) (not $restore.claim) }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
          {{- end }}
      {{- end }}
      containers:
        - name: job
          {{- include "quorate.container" . | nindent 10 }}
          command: {{- include "quorate.script" (list . "job") | nindent 12 }}
          args: {{- include "quorate.flags" . | trim | nindent 12 }}
          env:
            {{- include "quorate.memberEnv" . | nindent 12 }}
            - {name: HOME, value: /tmp}
            - {name: NAME, value: {{ $name }}}
            - {name: RELEASE, value: {{ quote .Release.Name }}}
            - {name: JOB, value: {{ include "quorate.job" . }}}
            - {name: REPLICAS, value: {{ include "quorate.replicas" . | quote }}}
            - {name: TIMEOUT, value: {{ int .Values.job.timeoutSeconds | quote }}}
            - {name: UPDATE_STRATEGY, value: {{ .Values.updateStrategy | default "" | quote }}}
            - {name: RELIES_ON_POLICY, value: {{ include "quorate.reliesOnPolicy" . | quote }}}
            - {name: BACKUP_SECRET, value: "{{ if .Values.backup.enabled }}{{ $name }}-backup-token{{ end }}"}
            {{- if and (.Values.sync).enabled (not (.Values.sync).endpoints) }}
            - {name: SYNC_SOURCE, value: {{ quote .Values.sync.source }}}
            - {name: SYNC_NAMESPACES, value: {{ join " " .Values.sync.namespaces | quote }}}
            - {name: SYNC_IDENTITY, value: "jwt:k8s:system:serviceaccount:{{ .Release.Namespace }}:{{ $name }}-sync"}
            {{- end }}
            {{- if (.Values.zookeeperSync).enabled }}
            - {name: ZOOKEEPER_SYNC_SOURCE, value: {{ quote .Values.zookeeperSync.source }}}
            - {name: ZOOKEEPER_SYNC_NAMESPACE, value: {{ quote .Values.zookeeperSync.namespace }}}
            - {name: ZOOKEEPER_SYNC_PATH, value: {{ quote .Values.zookeeperSync.path }}}
            - {name: ZOOKEEPER_SYNC_IDENTITY, value: "jwt:k8s:system:serviceaccount:{{ .Release.Namespace }}:{{ $name }}-zookeeper-sync"}
            {{- end }}
            - name: START
              value: | {{- .Files.Get "scripts/start.sh" | trim | nindent 16 }}
            {{- if $restore.from }}
            - {name: RESTORE_FROM, value: {{ quote $restore.from }}}
            - {name: RESTORE_AT, value: {{ quote $at }}}
            {{- if $keySecret }}
            - {name: RESTORE_KEYS, value: /etc/quorate-backup-keys/keys.txt}
            {{- end }}
            {{- /* The id has a hash for each value. In the pattern, an empty value matches any, so clearing it requests nothing. */}}
            {{- $id := list }}
            {{- $pattern := list }}
            {{- range $key, $value := dict "from" $restore.from "at" $at "claim" ($claim | default "") "id" ($restore.id | default "") }}
            {{- $hash := include "quorate.text" $value | sha256sum | trunc 10 }}
            {{- $id = append $id $hash }}
            {{- $pattern = append $pattern (ternary "*" $hash (empty (get $restore $key))) }}
            {{- end }}
            - {name: RESTORE_ID, value: {{ join "_" $id | quote }}}
            - {name: RESTORE_PATTERN, value: {{ join "_" $pattern | quote }}}
            - {name: CLUSTER_NAME, value: {{ (include "quorate.settings" . | fromJson).cluster_name | quote }}}
            {{- end }}
          {{- with and $restore.from .Values.backup.envSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          {{- $small := dict "requests" (dict "cpu" "100m" "memory" "128Mi") }}
          resources: {{ coalesce .Values.job.resources (and $restore.from .Values.resources) $small | toJson }}
          volumeMounts:
            {{- include "quorate.memberMounts" . | nindent 12 }}
            - {name: tmp, mountPath: /tmp}
            {{- if $claim }}
            - {name: backup, mountPath: /backup}
            {{- end }}
            {{- if $keySecret }}
            - {name: backup-keys, mountPath: /etc/quorate-backup-keys, readOnly: true}
            {{- end }}
      volumes:
        {{- include "quorate.memberVolumes" . | nindent 8 }}
        - {name: data, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
        {{- with $keySecret }}
        # It is optional, so that later jobs start after the operator has deleted it.
        - {name: backup-keys, secret: {secretName: {{ quote . }}, defaultMode: 0440, optional: true}}
        {{- end }}
        {{- with $claim }}
        - name: backup
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
