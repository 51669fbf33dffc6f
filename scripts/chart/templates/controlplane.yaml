{{- $name := print .Release.Name "-controlplane" }}
{{- $self := list . "controlplane" }}
{{- $host := print $name "." (include "domain" .) }}
{{- $settings := pick .Values.workloads "registry" "runtimeClass" "gvisor" "regionLabel" "nodeSelector" "tolerations" "userNamespaces" "requestPercent"
  "blockNode" "openNodePorts" "nameServers" "pools" }}
{{- $settings = merge $settings (dict "namespace" (include "workloads" .) "api" (print $host ":7400") "gateway" (print $host ":7401")
  "agentPort" .Values.node.port "agentData" .Values.node.data "kubeletDir" .Values.node.kubelet "pullSecret" .Values.pullSecret "podAnnotations" dict) }}
{{- range $key, $value := .Values.workloads.podAnnotations }}{{ $_ := set $settings.podAnnotations $key (toString $value) }}{{ end }}
{{- with include "images" . | fromJson }}{{ $_ := set $settings "images" . }}{{ $_ := set $settings "imageDaemonSet" "images" }}{{ end }}
{{- with include "vm" . }}{{ $_ := set $settings "vm" (fromJson .) }}{{ else }}
{{- range (lookup "v1" "Pod" (include "workloads" .) "").items }}{{ $labels := .metadata.labels | default dict }}
{{- if and (get $labels "agentdrive/vm") (get $labels "agentdrive/name") }}
{{- fail (print "the pod " .metadata.name " has a virtual machine; delete such workloads before you turn workloads.vm off") }}
{{- end }}{{ end }}{{ end }}
{{- /* The sandboxes of an installation from before standby may rely on running. */}}
{{- $standby := "15s" }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (print .Release.Name "-settings") }}{{ $standby = .data.standbyAfter | default "off" }}{{ end }}
{{- $given := toString .Values.workloads.standbyAfter | lower }}
{{- if has $given (list "off" "false" "0" "0s") }}{{ $standby = "off" }}
{{- else if regexMatch "^([1-9][0-9]*(ms|s|m|h|d))+$" $given }}{{ $standby = $given }}
{{- else if .Values.workloads.standbyAfter }}{{ fail "workloads.standbyAfter must be a time such as 15s or 1h30m, or off" }}{{ end }}
{{- with .Values.workloads.pools }}
{{- if not (kindIs "slice" .) }}{{ fail "workloads.pools must be a list" }}{{ end }}
{{- if or $.Values.workloads.gvisor $.Values.workloads.userNamespaces }}{{ fail "workloads.pools do not work with gvisor or userNamespaces" }}{{ end }}
{{- range . }}
{{- if not (and (kindIs "map" .) .image (regexMatch "^[0-9]+ [0-9]+$" (print (toJson .memory) " " (toJson .size))) (ge (int .memory) 64)
  (not (omit . "image" "memory" "size" "region" "workspace"))) }}
{{- fail "each of workloads.pools needs an image, a memory of at least 64 (a number of MiB) and a size, and may have a region and a workspace" }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-settings
data:
  kubernetes.json: {{ toJson $settings | quote }}
  builds.json: {{ toJson .Values.workloads.builds | quote }}
  standbyAfter: {{ quote $standby }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
spec:
  type: {{ .Values.controlplane.serviceType }}
  ports: [{name: api, port: 7400}, {name: gateway, port: 7401}]
  selector: {{- include "selector" $self | nindent 4 }}
---
{{ include "budget" $self }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
spec:
  replicas: {{ .Values.controlplane.replicas }}
  selector:
    matchLabels: {{- include "selector" $self | nindent 6 }}
  template:
    metadata:
      labels: {{- include "selector" $self | nindent 8 }}
      annotations: {settings: {{ list $settings .Values.workloads.builds | toJson | sha256sum | quote }}}
    spec:
      {{- include "pod" . | nindent 6 }}
      {{- include "spread" $self | nindent 6 }}
      serviceAccountName: {{ $name }}
      nodeSelector: {{ toJson .Values.controlplane.nodeSelector }}
      containers:
        - name: controlplane
          {{- include "container" . | nindent 10 }}
            - {name: AGENTDRIVE_DATA, value: /data}
            - {name: DOCKER_CONFIG, value: /etc/agentdrive/registry}
            - {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            {{- with .Values.ingress }}{{ if .enabled }}{{/* as variables, so that extraArgs override them */}}
            - {name: AGENTDRIVE_API_URL, value: "https://{{ .apiHost }}"}
            - {name: AGENTDRIVE_GATEWAY_URL, value: "https://{{ .gatewayHost }}"}
            {{- with .previewDomain }}
            - {name: AGENTDRIVE_PREVIEW_DOMAINS, value: {{ quote . }}}
            {{- end }}
            {{- end }}{{ end }}
            - {name: TMPDIR, value: /data} # for backup and fsck; the root is read-only
            - {name: AGENTDRIVE_GENERATED_KEY, value: "{{ not .Values.existingSecret }}"} # for backup
          envFrom: {{ toJson .Values.controlplane.envFrom }}
          args:
            - controlplane
            - --api=:7400
            - --gateway=:7401
            - --peer-listen=[$(IP)]:7405
            - --kubernetes=/etc/agentdrive/settings/kubernetes.json
            - --standby-after={{ $standby }}
            - --no-net-admin={{ not .Values.workloads.allowNetAdmin }}
            {{- with .Values.controlplane.regions }}
            - --regions={{ . }}
            {{- end }}
            {{- range .Values.controlplane.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports: [{name: api, containerPort: 7400}, {name: gateway, containerPort: 7401}, {name: peer, containerPort: 7405}]
          startupProbe: {httpGet: {path: /healthz, port: api}, periodSeconds: 2, failureThreshold: 1800}
          readinessProbe: {httpGet: {path: /healthz, port: api}, periodSeconds: 2, timeoutSeconds: 2}
          livenessProbe: {httpGet: {path: /healthz, port: api}, timeoutSeconds: 10, failureThreshold: 6}
          lifecycle: {preStop: {sleep: {seconds: 3}}} # until the Service sends no more requests
          resources: {{ toJson .Values.controlplane.resources }}
          {{- if .Values.workloads.registry }}
          securityContext: {privileged: true} # builds run in containers of their own
          {{- else }}
          {{- include "unprivileged" . | nindent 10 }}
          {{- end }}
          volumeMounts:
            {{- include "keyMount" . | nindent 12 }}
            - {name: data, mountPath: /data}
            - {name: api-key, mountPath: /data/controlplane/key, subPath: api.key, readOnly: true}
            - {name: settings, mountPath: /data/builds.json, subPath: builds.json, readOnly: true}
            - {name: settings, mountPath: /etc/agentdrive/settings, readOnly: true}
            {{- if .Values.workloads.registry }}
            - {name: dev, mountPath: /dev}
            {{- end }}
            {{- if .Values.pullSecret }}
            - {name: registry, mountPath: /etc/agentdrive/registry, readOnly: true}
            {{- end }}
      volumes:
        {{- include "keyVolume" . | nindent 8 }}
        - {name: data, emptyDir: {}}
        - {name: settings, configMap: {name: {{ .Release.Name }}-settings}}
        - {name: api-key, secret: {secretName: {{ include "secret" . }}, defaultMode: 0400}}
        {{- if .Values.workloads.registry }}
        - {name: dev, hostPath: {path: /dev}} # for new loop devices
        {{- end }}
        {{- with .Values.pullSecret }}
        - {name: registry, secret: {secretName: {{ . | quote }}, items: [{key: .dockerconfigjson, path: config.json}]}}
        {{- end }}
