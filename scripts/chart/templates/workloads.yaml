{{- $namespace := include "workloads" . }}
{{- if eq $namespace .Release.Namespace }}{{ fail "workloads.namespace must not be the namespace of the release" }}{{ end }}
apiVersion: v1
kind: Namespace
metadata:
  name: {{ $namespace }}
  labels:
    pod-security.kubernetes.io/enforce: privileged # pods mount one directory of their node, read-only
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: controlplane, namespace: {{ $namespace }}}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [create, delete, get, list, patch, watch]}
  - {apiGroups: [apps], resources: [daemonsets], resourceNames: [images], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: controlplane, namespace: {{ $namespace }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: controlplane}
subjects: [{kind: ServiceAccount, name: {{ .Release.Name }}-controlplane, namespace: {{ .Release.Namespace }}}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: workloads, namespace: {{ $namespace }}}
spec:
  podSelector: {}
  policyTypes: [Ingress, Egress]
  ingress:
    - from: &controlplane
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace }}}}
          podSelector:
            matchLabels: {{- include "selector" (list . "controlplane") | nindent 14 }}
      ports: [{port: 7402}, {port: 7403}]
  egress:
    - to: *controlplane
      ports: [{port: 7400}, {port: 7401}]
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
      {{- with .Values.workloads.nameServers }}
      to:
        {{- range . }}
        - ipBlock: {cidr: {{ quote . }}}
        {{- end }}
      {{- end }}
    - to: [{ipBlock: {cidr: 0.0.0.0/0, except: {{ toJson .Values.workloads.deniedNetworks }}}}]
    {{- range .Values.workloads.extraEgress }}
    - {{ toJson . }}
    {{- end }}
