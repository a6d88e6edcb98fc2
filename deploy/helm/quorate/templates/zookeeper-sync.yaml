{{- if (.Values.zookeeperSync).enabled }}
{{- $sync := .Values.zookeeperSync }}
{{- if not $sync.namespace }}
{{- fail "zookeeperSync.namespace: is required; choose one that no other services use" }}
{{- end }}
{{- if not (or .Values.zookeeper (.Values.settings).zookeeper_listen) }}
{{- fail "zookeeperSync.enabled: needs zookeeper=true, so that the services can register" }}
{{- end }}
{{- if and (.Values.sync).enabled (eq $sync.source .Values.sync.source) }}
{{- fail "zookeeperSync.source: must differ from sync.source" }}
{{- end }}
{{- $arguments := list "zookeeper" "sync" $sync.path (print "--namespace=" $sync.namespace) }}
{{ include "quorate.syncer" (list . "zookeeperSync" "zookeeper-sync" $arguments) }}
{{- end }}
