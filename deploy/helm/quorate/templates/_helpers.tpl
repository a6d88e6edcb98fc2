{{- /* A StatefulSet's name has at most 52 characters. */ -}}
{{- define "quorate.name" -}}
{{- if not .Values.job }}{{ fail "the chart's new defaults are missing: use --reset-then-reuse-values instead of --reuse-values" }}{{ end }}
{{- $name := ternary .Release.Name (print .Release.Name "-quorate") (contains "quorate" .Release.Name) }}
{{- if gt (len $name) 52 }}{{ trunc 43 $name }}-{{ sha256sum $name | trunc 8 }}{{ else }}{{ $name }}{{ end }}
{{- end }}

{{- /* A job is immutable, so its name depends on all that it is rendered from. */ -}}
{{- define "quorate.job" -}}
{{ include "quorate.name" . }}-{{ list .Values .Chart.Version .Chart.AppVersion (.Files.Glob "scripts/*").AsConfig | toJson | sha256sum | trunc 10 }}
{{- end }}

{{- /* The domain of the pods' stable DNS names. */ -}}
{{- define "quorate.domain" -}}
{{ include "quorate.name" . }}-members.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "quorate.replicas" -}}
{{- $replicas := .Values.replicas | default (len (.Values.members | default list)) | default 3 | int }}
{{- $founders := len (.Values.founders | default list) | default 3 }}
{{- if and (lt $replicas (min 3 $founders)) (not .Values.allowFewerThanThree) }}
{{- fail "replicas: with fewer than three members, any failure stops the cluster; if that is intended, set allowFewerThanThree=true" }}
{{- end }}
{{- $replicas }}
{{- end }}

{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{- /* Arguments: (list $ APPLICATION MORE_LABELS) */ -}}
{{- define "quorate.labels" -}}
{{- $root := first . }}
{{- $own := dict "app.kubernetes.io/name" (index . 1) "app.kubernetes.io/instance" $root.Release.Name
  "app.kubernetes.io/version" $root.Chart.AppVersion "app.kubernetes.io/managed-by" $root.Release.Service
  "helm.sh/chart" (print $root.Chart.Name "-" $root.Chart.Version | replace "+" "_") }}
{{- merge $own (last . | default dict) ($root.Values.commonLabels | default dict) | toYaml }}
{{- end }}

{{- /* Arguments: (list $ NAME) */ -}}
{{- define "quorate.metadata" -}}
name: {{ last . }}
namespace: {{ quote (first .).Release.Namespace }}
labels: {{- include "quorate.labels" (list (first .) "quorate" dict) | nindent 2 }}
{{- end }}

{{- /* Formats a scalar. Helm parses the numbers of a values file as floats, which it would print with an exponent. */ -}}
{{- define "quorate.text" -}}
{{ if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end }}
{{- end }}

{{- /* Returns "true" if the values do not choose peer_tls, so that only the NetworkPolicy protects the peer port. */ -}}
{{- define "quorate.reliesOnPolicy" -}}
{{- if and (kindIs "invalid" (.Values.settings).peer_tls) (not (contains "\"QUORATE_PEER_TLS\"" (toJson .Values.extraEnv))) }}true{{ end }}
{{- end }}

{{- /* Returns the members' settings as a JSON object of strings. */ -}}
{{- define "quorate.settings" -}}
{{- $settings := dict "cluster_name" .Release.Name "client_listen" "0.0.0.0:7400" "peer_listen" "0.0.0.0:7401" "http_listen" "0.0.0.0:7480" }}
{{- if include "quorate.reliesOnPolicy" . }}
{{- if not .Values.networkPolicy.enabled }}
{{- fail "settings.peer_tls: without the NetworkPolicy, any pod can get all data; set it to required, or to off if you trust all pods" }}
{{- end }}
{{- $_ := set $settings "peer_tls" "off" }}
{{- end }}
{{- if ne (toString (.Values.settings).default_access) "deny" }}
{{- $_ := set $settings "initial_default_access" ((.Values.settings).default_access | default .Values.defaultAccess | default "deny") }}
{{- end }}
{{- if .Values.adminSecret }}{{ $_ := set $settings "initial_admin_password_file" "/etc/quorate-admin/password" }}{{ end }}
{{- if or (.Values.jwt).kubernetes (.Values.jwt).issuers (.Values.sync).enabled (.Values.zookeeperSync).enabled }}
{{- $_ := set $settings "jwt_issuers_file" "/etc/quorate/issuers.toml" }}
{{- end }}
{{- if .Values.zookeeper }}{{ $_ := set $settings "zookeeper_listen" "0.0.0.0:2181" }}{{ end }}
{{- if (.Values.settings).console_listen }}
{{- $host := print (include "quorate.name" .) "." .Release.Namespace }}
{{- $_ := set $settings "console_hosts" (printf "%s,%s.svc,%s.svc.%s" $host $host $host .Values.clusterDomain) }}
{{- end }}
{{- range $key, $value := .Values.settings }}
{{- if has $key (list "member_id" "join" "initial_cluster" "peers" "client_advertise" "peer_advertise") }}
{{- fail (printf "settings.%s: the chart sets this key for each member; use `replicas`" $key) }}
{{- else if and (kindIs "bool" $value) (hasSuffix "_tls" $key) }}
{{- /* YAML reads an unquoted off as false, and on as true. */}}
{{- if $value }}{{ fail (printf "settings.%s: must be off, both or required" $key) }}{{ end }}
{{- $_ := set $settings $key "off" }}
{{- else if kindIs "slice" $value }}
{{- $_ := set $settings $key (join "," $value) }}
{{- else if not (kindIs "invalid" $value) }}
{{- $_ := set $settings $key (include "quorate.text" $value) }}
{{- end }}
{{- end }}
{{- range $key, $port := dict "client_listen" ":7400" "peer_listen" ":7401" "http_listen" ":7480" }}
{{- if not (hasSuffix $port (get $settings $key)) }}{{ fail (printf "settings.%s: must end in %s" $key $port) }}{{ end }}
{{- end }}
{{- toJson $settings }}
{{- end }}

{{- /* The settings as flags. data_dir is fixed, and other processes could read super_digest in a command line. */ -}}
{{- define "quorate.flags" -}}
{{- range $key, $value := omit (include "quorate.settings" . | fromJson) "data_dir" "super_digest" }}
- {{ printf "--%s=%s" (replace "_" "-" $key) (replace "$" "$$" $value) | quote }}
{{- end }}
{{- end }}

{{- /* Returns the enabled client ports by name, as JSON. */ -}}
{{- define "quorate.ports" -}}
{{- $settings := include "quorate.settings" . | fromJson }}
{{- $ports := dict "clients" 7400 }}
{{- range $name := list "zookeeper" "zookeeper_tls" "consul" "console" "dns" }}
{{- with get $settings (print $name "_listen") }}
{{- if not (regexMatch ":[0-9]+$" .) }}{{ fail (printf "settings.%s_listen: must be HOST:PORT, such as 0.0.0.0:8500" $name) }}{{ end }}
{{- $_ := set $ports (replace "_" "-" $name) (splitList ":" . | last | int) }}
{{- end }}
{{- end }}
{{- toJson $ports }}
{{- end }}

{{- /* The command that runs a file in scripts/. Arguments: (list $ NAME) */ -}}
{{- define "quorate.script" -}}
{{ list "bash" "-c" ((first .).Files.Get (printf "scripts/%s.sh" (last .))) (last .) | toYaml }}
{{- end }}

{{- /* The fields that all pods share. */ -}}
{{- define "quorate.pod" -}}
enableServiceLinks: false
securityContext: {{ toJson (.Values.podSecurityContext | default dict) }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ if kindIs "map" . }}{{ .name | quote }}{{ else }}{{ quote . }}{{ end }}
  {{- end }}
{{- end }}
{{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The fields that all containers share. */ -}}
{{- define "quorate.container" -}}
image: "{{ .Values.image.repository }}:{{ include "quorate.text" (.Values.image.tag | default .Chart.AppVersion) }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{ toJson (.Values.securityContext | default dict) }}
{{- end }}

{{- /* A member's environment, mounts and volumes. The job has the same, to check the configuration. */ -}}
{{- define "quorate.memberEnv" -}}
- {name: DOMAIN, value: {{ include "quorate.domain" . }}}
- {name: CLIENT_CA, value: {{ .Values.tlsClientCa | default "" | quote }}}
- {name: QUORATE_DATA_DIR, value: /var/lib/quorate/data}
{{- with (.Values.settings).super_digest }}
- {name: QUORATE_SUPER_DIGEST, value: {{ quote . }}}
{{- end }}
{{- with .Values.extraEnv }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end }}

{{- define "quorate.memberMounts" -}}
- {name: data, mountPath: /var/lib/quorate}
- {name: configuration, mountPath: /etc/quorate, readOnly: true}
{{- if .Values.tlsSecret }}
- {name: certificates, mountPath: /etc/quorate-tls, readOnly: true}
{{- end }}
{{- if .Values.adminSecret }}
- {name: admin, mountPath: /etc/quorate-admin, readOnly: true}
{{- end }}
{{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end }}

{{- define "quorate.memberVolumes" -}}
- {name: configuration, configMap: {name: {{ include "quorate.name" . }}-peers}}
{{- with .Values.adminSecret }}
{{- /* Only the bootstrap needs the password, and quorated does not bootstrap without it. */}}
- {name: admin, secret: {secretName: {{ quote . }}, defaultMode: 0440, optional: true}}
{{- end }}
{{- with .Values.tlsSecret }}
- {name: certificates, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
{{- end }}
{{- with .Values.extraVolumes }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end }}

{{- /* Returns "true" if a backup location is on the backup volume. Arguments: (list KEY LOCATION) */ -}}
{{- define "quorate.isOnVolume" -}}
{{- if hasPrefix "/backup/" (index . 1) }}true
{{- else if not (hasPrefix "s3://" (lower (index . 1))) }}
{{- fail (printf "%s: must be a directory below /backup or s3://BUCKET/PREFIX" (index . 0)) }}
{{- end }}
{{- end }}
