# The client service, which routes only to ready members.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  selector: {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - {name: clients, port: 7400, targetPort: clients}
    {{- if .Values.zookeeper }}
    - {name: zookeeper, port: 2181, targetPort: zookeeper}
    {{- end }}
---
# The headless peer service. It includes unready pods, because members must reach each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}-members
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - {name: clients, port: 7400, targetPort: clients}
    - {name: members, port: 7401, targetPort: members}
    - {name: http, port: 7480, targetPort: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "quorate.name" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "quorate.selector" . | nindent 6 }}
