{{- define "quorate.name" -}}
{{ if contains "quorate" .Release.Name }}{{ .Release.Name }}{{ else }}{{ .Release.Name }}-quorate{{ end }}
{{- end }}

{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "quorate.labels" -}}
{{ include "quorate.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- /* Returns a pod's stable DNS name. Arguments: (list $ index) */ -}}
{{- define "quorate.host" -}}
{{- $name := include "quorate.name" (index . 0) -}}
{{ $name }}-{{ index . 1 }}.{{ $name }}-members.{{ (index . 0).Release.Namespace }}.svc.{{ (index . 0).Values.clusterDomain }}
{{- end }}

{{- /* Returns `settings` as JSON, with YAML's types converted to those that quorate.toml expects. */ -}}
{{- define "quorate.settings" -}}
{{- $settings := dict }}
{{- range $key, $value := .Values.settings }}
{{- if has $key (list "member_id" "join" "initial_cluster" "client_advertise" "peer_advertise") }}
{{- fail (printf "settings.%s: the chart sets this key for each member; use `members` and `founders`" $key) }}
{{- else if and (kindIs "bool" $value) (hasSuffix "_tls" $key) }}
{{- /* YAML reads an unquoted off as false, and on as true. */}}
{{- if $value }}{{ fail (printf "settings.%s: must be off, both or required" $key) }}{{ end }}
{{- $_ := set $settings $key "off" }}
{{- else if kindIs "slice" $value }}
{{- $_ := set $settings $key (join "," $value) }}
{{- else if not (kindIs "invalid" $value) }}
{{- $_ := set $settings $key (ternary (toString $value) $value (eq $key "cluster_name")) }}
{{- end }}
{{- end }}
{{- toJson $settings }}
{{- end }}

{{- /*
Returns the StatefulSet's update strategy. With parallel pod management, a rolling update deletes the last pod even while
another pod is down. It is therefore used only if all pods are known to be ready. `lookup` returns nothing without a
connection to the cluster, as in `helm template`.
*/ -}}
{{- define "quorate.updateStrategy" -}}
{{- if .Values.updateStrategy }}
{{- if not (has .Values.updateStrategy (list "RollingUpdate" "OnDelete")) }}
{{- fail "updateStrategy: must be RollingUpdate, OnDelete or empty" }}
{{- end }}
{{- .Values.updateStrategy }}
{{- else }}
{{- $pods := lookup "v1" "Pod" .Release.Namespace "" }}
{{- $wanted := dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quorate.name" .)) }}
{{- $ready := 0 }}
{{- range $pod := $pods.items }}
{{- $name := dig "metadata" "labels" "app.kubernetes.io/name" "" $pod }}
{{- $release := dig "metadata" "labels" "app.kubernetes.io/instance" "" $pod }}
{{- if and (eq $name "quorate") (eq $release $.Release.Name) (not $pod.metadata.deletionTimestamp) }}
{{- range dig "status" "conditions" list $pod }}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $ready = add1 $ready }}{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- if and $pods (ge (int $ready) (int $wanted)) }}RollingUpdate{{ else }}OnDelete{{ end }}
{{- end }}
{{- end }}

{{- /* The fields that all pods share. */ -}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
securityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ if kindIs "map" . }}{{ .name | quote }}{{ else }}{{ quote . }}{{ end }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- /* The fields that all containers share. */ -}}
{{- define "quorate.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- /* Returns "true" if a backup location is on the backup volume. Arguments: (list KEY LOCATION) */ -}}
{{- define "quorate.isOnVolume" -}}
{{- if hasPrefix "/backup/" (index . 1) }}true
{{- else if not (hasPrefix "s3://" (lower (index . 1))) }}
{{- fail (printf "%s: must be a directory below /backup or s3://BUCKET/PREFIX" (index . 0)) }}
{{- end }}
{{- end }}
