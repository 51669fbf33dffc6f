{{- define "nodePod" -}}
{{ include "pod" . }}
hostPID: true
hostNetwork: true
dnsPolicy: ClusterFirstWithHostNet
automountServiceAccountToken: false
priorityClassName: {{ .Values.node.priorityClass | default "" | quote }}
nodeSelector: {kubernetes.io/os: linux}
tolerations: {{ toJson .Values.node.tolerations }}
volumes:
  {{- include "keyVolume" . | nindent 2 }}
  - {name: data, hostPath: {path: {{ .Values.node.data }}, type: DirectoryOrCreate}}
  - {name: kubelet, hostPath: {path: {{ .Values.node.kubelet }}, type: Directory}}
  - {name: dev, hostPath: {path: /dev}}
{{- end }}

{{- define "nodeContainer" -}}
{{ include "container" . }}
  - {name: AGENTDRIVE_DATA, value: {{ .Values.node.data }}}
  {{- with .keepFree }}
  - {name: AGENTDRIVE_CACHE_KEEP_FREE, value: {{ quote . }}}
  {{- end }}
  {{- with .memory }}
  - {name: AGENTDRIVE_MOUNT_MEMORY, value: {{ quote . }}}
  {{- end }}
securityContext: {privileged: true}
volumeMounts:
  {{- include "keyMount" . | nindent 2 }}
  - {name: data, mountPath: {{ .Values.node.data }}, mountPropagation: Bidirectional}
  - {name: kubelet, mountPath: {{ .Values.node.kubelet }}, mountPropagation: Bidirectional}
  - {name: dev, mountPath: /dev}
{{- end }}

{{- $vm := include "vm" . }}
{{- $agent := . }}
{{- if and $vm .Values.workloads.vm.image }}
{{- $agent = dict "Release" .Release "Values" (merge (dict "image" .Values.workloads.vm.image) (omit .Values "image")) }}
{{- end }}
{{- /* `helm upgrade --reuse-values` supplies no default. */}}
{{- $keepFree := ternary (toString .Values.node.cacheKeepFreePercent) "20" (hasKey .Values.node "cacheKeepFreePercent") }}
{{- if not (regexMatch "^([1-9]?[0-9]|100)$" $keepFree) }}{{ fail "node.cacheKeepFreePercent must be a number from 0 to 100" }}{{ end }}
{{- $socket := print .Values.node.kubelet "/plugins/csi.agentdrive/csi.sock" }}
# All mounts of a node end with this pod, so an upgrade does not replace it.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-mounter
spec:
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {{- include "selector" (list . "mounter") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "selector" (list . "mounter") | nindent 8 }}
    spec:
      {{- include "nodePod" . | nindent 6 }}
      terminationGracePeriodSeconds: 120 # to flush
      containers:
        - name: launcher
          {{- include "nodeContainer" (dict "Release" .Release "Values" .Values "keepFree" $keepFree "memory" .Values.node.mountMemory) | nindent 10 }}
          args: [launcher]
          resources: {{ toJson .Values.node.mounterResources }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-node
spec:
  selector:
    matchLabels: {{- include "selector" (list . "node") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "selector" (list . "node") | nindent 8 }}
      annotations: {settings: {{ print (toJson .Values.workloads.builds) $vm | sha256sum | quote }}}
    spec:
      {{- include "nodePod" . | nindent 6 }}
        - {name: settings, configMap: {name: {{ .Release.Name }}-settings}}
        {{- if $vm }}
        - {name: cgroups, hostPath: {path: /sys/fs/cgroup, type: Directory}}
        - {name: run, hostPath: {path: /run/agentdrive, type: DirectoryOrCreate}}
        {{- with .Values.pullSecret }}
        - {name: registry, secret: {secretName: {{ . | quote }}, items: [{key: .dockerconfigjson, path: config.json}]}}
        {{- end }}
        {{- end }}
      containers:
        - name: csi
          {{- include "nodeContainer" . | nindent 10 }}
          args: [csi, --launcher, --node=$(NODE), "--endpoint=unix://{{ $socket }}", "--register={{ .Values.node.kubelet }}/plugins_registry"]
          resources: {requests: {cpu: 10m, memory: 32Mi}}
        - name: agent
          {{- include "nodeContainer" $agent | nindent 10 }}
            - {name: settings, mountPath: /etc/agentdrive/settings, readOnly: true}
            {{- if $vm }}
            - {name: cgroups, mountPath: /sys/fs/cgroup}
            - {name: run, mountPath: /run/agentdrive}
            {{- if .Values.pullSecret }}
            - {name: registry, mountPath: /root/.docker, readOnly: true}
            {{- end }}
            {{- end }}
          args: [node-agent, --launcher, "--listen=:{{ .Values.node.port }}", --settings=/etc/agentdrive/settings]
          ports: [{name: agent, containerPort: {{ .Values.node.port }}}]
          readinessProbe: {tcpSocket: {port: agent}, periodSeconds: 5}
          resources: {requests: {cpu: 10m, memory: 32Mi}}
