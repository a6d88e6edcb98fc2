{{- $scheme := ternary "HTTP" "HTTPS" (eq ((include "quorate.settings" . | fromJson).http_tls | default "off") "off") -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "quorate.name" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "quorate.name" . }}-members
  replicas: {{ if (.Values.restore).from }}0{{ else }}{{ len .Values.members }}{{ end }}
  # Bootstrap requires all initial members to run at the same time.
  podManagementPolicy: Parallel
  updateStrategy:
    {{- if eq (include "quorate.updateStrategy" .) "OnDelete" }}
    type: OnDelete
    rollingUpdate: null
    {{- else }}
    type: RollingUpdate
    rollingUpdate: {partition: 0}
    {{- end }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {{- include "quorate.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "quorate.labels" . | nindent 8 }}
      annotations:
        # Changing the settings triggers a rolling restart. Changing the member list does not, because restarting one member
        # while another is being replaced would lose the quorum.
        quorate/settings: {{ list .Values.settings .Values.zookeeper .Values.clusterDomain .Values.tlsClientCa | toJson | sha256sum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      terminationGracePeriodSeconds: 30
      {{- include "quorate.pod" . | nindent 6 }}
      topologySpreadConstraints:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "quorate.selector" $ | nindent 14 }}
        {{- end }}
      containers:
        - name: quorate
          {{- include "quorate.container" . | nindent 10 }}
          args: [serve, --config, /etc/quorate/$(POD_NAME).toml]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # Set as a variable because the image's QUORATE_DATA_DIR would override the config file.
            - {name: QUORATE_DATA_DIR, value: /var/lib/quorate/data}
          ports:
            - {name: clients, containerPort: 7400}
            - {name: members, containerPort: 7401}
            - {name: http, containerPort: 7480}
            {{- if .Values.zookeeper }}
            - {name: zookeeper, containerPort: 2181}
            {{- end }}
          # /healthz does not require a quorum. A liveness check that did would keep restarting all members during an outage.
          startupProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 5
            failureThreshold: 360
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
          # Keep serving until the Service has stopped routing new connections to this pod.
          lifecycle:
            preStop:
              exec: {command: [sleep, "5"]}
          {{- with .Values.resources }}
          resources: {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: configuration, mountPath: /etc/quorate, readOnly: true}
            {{- if .Values.tlsSecret }}
            - {name: certificates, mountPath: /etc/quorate-tls, readOnly: true}
            {{- end }}
      volumes:
        - name: configuration
          configMap:
            name: {{ include "quorate.name" . }}
        {{- with .Values.tlsSecret }}
        - name: certificates
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
