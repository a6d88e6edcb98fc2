{{- if (.Values.sync).enabled }}
{{- $name := print (include "quorate.name" .) "-sync" }}
{{- $sync := .Values.sync }}
{{- /* These objects are outside the release's namespace, so their name includes it. */}}
{{- $role := print .Release.Namespace ":" $name }}
{{- $kind := ternary "ClusterRole" "Role" (empty $sync.namespaces) }}
{{- range $sync.namespaces | default (list "") }}
{{- $metadata := dict "name" $role "labels" (include "quorate.labels" (list $ "quorate" dict) | fromYaml) }}
{{- if . }}{{ $_ := set $metadata "namespace" . }}{{ end }}
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata: {{- toYaml $metadata | nindent 2 }}
rules:
  # The UID of a namespace binds the source to this cluster.
  - {apiGroups: [""], resources: [namespaces], resourceNames: [{{ . | default "kube-system" | quote }}], verbs: [get]}
  - {apiGroups: [""], resources: [services], verbs: [list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata: {{- toYaml $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ quote $role }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote $.Release.Namespace }}}
---
{{- end }}
{{- $arguments := list "kubernetes" "sync" }}
{{- with $sync.teamNamespaces }}{{ $arguments = append $arguments (print "--team-namespaces=" (join "," .)) }}{{ end }}
{{- with $sync.namespaces }}{{ $arguments = append $arguments (print "--namespaces=" (join "," .)) }}{{ end }}
{{- with $sync.selector }}{{ $arguments = append $arguments (print "--selector=" .) }}{{ end }}
{{- if $sync.annotated }}{{ $arguments = append $arguments "--annotated" }}{{ end }}
{{ include "quorate.syncer" (list . "sync" "sync" $arguments) }}
{{- end }}
