{{- $replicas := int .Values.metaserver.replicas }}
{{- if not (has $replicas (list 1 3 5)) }}{{ fail "metaserver.replicas must be 1, 3 or 5" }}{{ end }}
{{- if lt (int .Values.metaserver.added) 0 }}{{ fail "metaserver.added cannot be negative" }}{{ end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (print .Release.Name "-metaserver") }}
{{- if ne (int .metadata.annotations.founders) $replicas }}{{ fail "metaserver.replicas cannot be changed after the installation; raise metaserver.added" }}{{ end }}
{{- if gt (int .metadata.annotations.groups) (int $.Values.metaserver.groups) }}{{ fail "metaserver.groups cannot be lowered" }}{{ end }}
{{- end }}
{{- range $role, $port := dict "metaserver" 7001 "chunkserver" 7002 }}
{{- $name := print $.Release.Name "-" $role }}
{{- $values := get $.Values $role }}
{{- $self := list $ $role }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  ports: [{name: server, port: {{ $port }}}]
  selector: {{- include "selector" $self | nindent 4 }}
---
{{ include "budget" $self }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- if eq $role "metaserver" }}
  annotations: {founders: "{{ $replicas }}", groups: "{{ $values.groups }}"}
  {{- end }}
spec:
  serviceName: {{ $name }}
  replicas: {{ add $values.replicas ($values.added | default 0) }}
  ordinals: {start: 1} # they are the servers' IDs
  podManagementPolicy: Parallel
  minReadySeconds: 30 # to catch up before the next one restarts
  selector:
    matchLabels: {{- include "selector" $self | nindent 6 }}
  template:
    metadata:
      labels: {{- include "selector" $self | nindent 8 }}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "{{ $port }}"}
    spec:
      {{- include "pod" $ | nindent 6 }}
      {{- include "spread" $self | nindent 6 }}
      automountServiceAccountToken: false
      nodeSelector: {{ toJson $values.nodeSelector }}
      tolerations: {{ toJson $values.tolerations }}
      {{- if $.Values.spreadServers }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "selector" $self | nindent 18 }}
      {{- end }}
      containers:
        - name: {{ $role }}
          {{- include "container" $ | nindent 10 }}
            - {name: ID, valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}}
            {{- if $values.credentialsSecret }}
            - {name: AWS_SHARED_CREDENTIALS_FILE, value: /etc/agentdrive/s3/credentials}
            {{- end }}
          envFrom: {{ toJson $values.envFrom }}
          args:
            - {{ $role }}
            - --data=/data/server
            - --id=$(ID)
            - --listen=:{{ $port }}
            - --advertise={{ $name }}-$(ID).{{ $name }}.{{ include "domain" $ }}:{{ $port }}
            - --peers=$(AGENTDRIVE_SERVERS)
            {{- if eq $role "metaserver" }}
            - --groups={{ $values.groups }}
            - --copies={{ ternary 3 1 (ge (int $.Values.chunkserver.replicas) 3) }}
            - --join-if-unlisted
            {{- end }}
            - --rack=$(NODE)
          ports: [{name: server, containerPort: {{ $port }}}]
          startupProbe: {httpGet: {path: /metrics, port: server}, periodSeconds: 2, failureThreshold: 1800}
          readinessProbe: {httpGet: {path: /metrics, port: server}, timeoutSeconds: 5}
          livenessProbe: {httpGet: {path: /metrics, port: server}, timeoutSeconds: 10, periodSeconds: 20, failureThreshold: 6}
          resources: {{ toJson $values.resources }}
          {{- include "unprivileged" $ | nindent 10 }}
          volumeMounts:
            {{- include "keyMount" $ | nindent 12 }}
            - {name: data, mountPath: /data}
            {{- if $values.credentialsSecret }}
            - {name: s3, mountPath: /etc/agentdrive/s3, readOnly: true}
            {{- end }}
      volumes: {{- include "keyVolume" $ | nindent 8 }}
        {{- with $values.credentialsSecret }}
        - {name: s3, secret: {secretName: {{ quote . }}, defaultMode: 0400, items: [{key: credentials, path: credentials}]}}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ $values.storage }}}}
        {{- with $values.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
{{- end }}
