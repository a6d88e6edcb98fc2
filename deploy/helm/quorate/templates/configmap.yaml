apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quorate.name" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
data:
  {{- $initial := list }}
  {{- range .Values.founders }}
  {{- $initial = append $initial (int64 .) }}  {{- /* Helm parses numbers from values files as floats, and from --set as integers */}}
  {{- end }}
  {{- range $index, $id := .Values.members }}
  {{- $host := include "quorate.host" (list $ $index) }}
  {{- $joins := not (has (int64 $id) $initial) }}
  {{- $known := list }}
  {{- range $other, $member := $.Values.members }}
  {{- if not (and $joins (eq $other $index)) }}
  {{- $at := include "quorate.host" (list $ $other) }}
  {{- $known = append $known (printf "%d=%s:7401/%s:7400" (int64 $member) $at $at) }}
  {{- end }}
  {{- end }}
  {{- $settings := dict "cluster_name" $.Release.Name "client_listen" "0.0.0.0:7400" "peer_listen" "0.0.0.0:7401" "http_listen" "0.0.0.0:7480" }}
  {{- if $.Values.zookeeper }}
  {{- $_ := set $settings "zookeeper_listen" "0.0.0.0:2181" }}
  {{- end }}
  {{- if $.Values.tlsSecret }}
  {{- $_ := set $settings "tls_certificate" (printf "/etc/quorate-tls/member-%d.pem" (int64 $id)) }}
  {{- $_ := set $settings "tls_key" (printf "/etc/quorate-tls/member-%d-key.pem" (int64 $id)) }}
  {{- $_ := set $settings "tls_client_ca" (printf "/etc/quorate-tls/%s" ($.Values.tlsClientCa | default "ca.pem")) }}
  {{- if and $.Values.tlsClientCa (ne ($.Values.settings.peer_tls | default "off") "off") }}
  {{- $_ := set $settings "tls_peer_ca" "/etc/quorate-tls/ca.pem" }}
  {{- end }}
  {{- end }}
  {{- if $.Release.IsInstall }}
  {{- $_ := set $settings "default_access" ($.Values.defaultAccess | default "deny") }}
  {{- end }}
  {{- range $key, $value := include "quorate.settings" $ | fromJson }}
  {{- $_ := set $settings $key $value }}
  {{- end }}
  {{ include "quorate.name" $ }}-{{ $index }}.toml: |
    member_id = {{ int64 $id }}
    join = {{ $joins }}
    initial_cluster = {{ join "," $known | quote }}
    client_advertise = "{{ $host }}:7400"
    peer_advertise = "{{ $host }}:7401"
    {{- range $key, $value := $settings }}
    {{ $key }} = {{ $value | toJson }}
    {{- end }}
  {{- end }}
