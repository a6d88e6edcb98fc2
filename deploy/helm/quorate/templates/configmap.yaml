{{- /* Only what changes without a restart. The settings are in the pod template, so each pod keeps its own. */ -}}
{{- $name := include "quorate.name" . }}
{{- $peers := list }}
{{- range until (include "quorate.replicas" . | int) }}
{{- $peers = append $peers (printf "%s-%d.%s:7401" $name . (include "quorate.domain" $)) }}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "quorate.metadata" (list . (print $name "-peers")) | nindent 2 }}
data:
  peers.toml: |
    peers = {{ join "," $peers | quote }}
  certificates: "{{ range .Values.members }}{{ int64 . }} {{ end }}\n"
  issuers.toml: |
    # The issuers whose JWTs the members accept.
    {{- with (.Values.jwt).issuers }}{{ trim . | nindent 4 }}{{ end }}
    {{- if or (.Values.jwt).kubernetes (.Values.sync).enabled (.Values.zookeeperSync).enabled }}
    [k8s]
    issuer = "*"
    audience = {{ quote .Values.jwt.audience }}
    jwks_url = "https://kubernetes.default.svc/openid/v1/jwks"
    ca_file = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"
    token_file = "/var/run/secrets/kubernetes.io/serviceaccount/token"
    {{- end }}
