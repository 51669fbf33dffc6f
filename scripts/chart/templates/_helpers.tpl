{{- define "selector" -}}
app.kubernetes.io/name: agentdrive
app.kubernetes.io/instance: {{ (index . 0).Release.Name }}
app.kubernetes.io/component: {{ index . 1 }}
{{- end }}

{{- define "secret" }}{{ .Values.existingSecret | default (print .Release.Name "-keys") }}{{ end }}

{{- define "workloads" }}{{ .Values.workloads.namespace | default (print .Release.Name "-workloads") }}{{ end }}

{{- define "domain" }}{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}{{ end }}

{{- define "servers" -}}
{{- range $i := until (int .Values.metaserver.replicas) -}}
{{ if $i }},{{ end }}{{ add1 $i }}={{ $.Release.Name }}-metaserver-{{ add1 $i }}.{{ $.Release.Name }}-metaserver.{{ include "domain" $ }}:7001
{{- end }}
{{- end }}

{{/* The start of a container of ours. It ends inside env. */}}
{{- define "container" -}}
image: {{ required "set image to the image of `make image` in your registry" .Values.image | quote }}
env:
  - {name: AGENTDRIVE_SERVERS, value: {{ include "servers" . | quote }}}
  - {name: AGENTDRIVE_KEY, value: /etc/agentdrive/keys/cluster.key}
  - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
{{- end }}

{{/* workloads.images as JSON. `helm upgrade --reuse-values` keeps an entry that was removed with null. */}}
{{- define "images" -}}
{{- $images := dict }}
{{- range $name, $source := .Values.workloads.images }}{{ if $source }}{{ $_ := set $images $name $source }}{{ end }}{{ end }}
{{- toJson $images }}
{{- end }}

{{/* The entry "vm" of kubernetes.json, or nothing. `helm upgrade --reuse-values` supplies no defaults. */}}
{{- define "vm" -}}
{{- with .Values.workloads.vm }}{{ if .enabled }}
{{- if or $.Values.workloads.gvisor $.Values.workloads.userNamespaces }}{{ fail "workloads.vm does not work with gvisor or userNamespaces" }}{{ end }}
{{- $after := ternary (toString .hibernateAfter | lower) "10m" (hasKey . "hibernateAfter") }}
{{- if has $after (list "false" "0" "0s") }}{{ $after = "off" }}{{ end }}
{{- if not (regexMatch "^(([1-9][0-9]{0,4}(ms|s|m|h|d))+|off)$" $after) }}{{ fail "workloads.vm.hibernateAfter must be a time such as 10m, or off" }}{{ end }}
{{- $vm := dict "emulated" (eq (toString .emulated) "true") "hibernateAfter" $after }}
{{- with .cpu }}
{{- if or $vm.emulated (not (regexMatch "^[A-Za-z][A-Za-z0-9_.-]*$" (toString .))) }}
{{- fail "workloads.vm.cpu must be host or one of QEMU's processor models, such as Haswell-v4, and does not work with emulated" }}
{{- end }}
{{- $_ := set $vm "cpu" (toString .) }}
{{- end }}
{{- toJson $vm }}
{{- end }}{{ end }}
{{- end }}

{{- define "pod" -}}
enableServiceLinks: false # agentdrive refuses unknown AGENTDRIVE_ variables
{{- with .Values.pullSecret }}
imagePullSecrets: [{name: {{ . | quote }}}]
{{- end }}
{{- end }}

{{- define "keyVolume" -}}
- name: keys
  secret: {secretName: {{ include "secret" . }}, defaultMode: 0400, items: [{key: cluster.key, path: cluster.key}]}
{{- end }}

{{- define "keyMount" -}}
- {name: keys, mountPath: /etc/agentdrive/keys, readOnly: true}
{{- end }}

{{- define "unprivileged" -}}
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}, seccompProfile: {type: RuntimeDefault}}
{{- end }}

{{- define "spread" -}}
topologySpreadConstraints:
  {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
  - topologyKey: {{ . }}
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- include "selector" $ | nindent 8 }}
  {{- end }}
{{- end }}

{{- define "budget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ (index . 0).Release.Name }}-{{ index . 1 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "selector" . | nindent 6 }}
{{- end }}
