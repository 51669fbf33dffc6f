{{- with include "images" . | fromJson }}
# Keeps the shared images on the nodes: a first pull can outlast the start of a sandbox.
# The control plane adds a container for each digest that it has pinned.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: images, namespace: {{ include "workloads" $ }}}
spec:
  updateStrategy: {rollingUpdate: {maxUnavailable: 100%}} # or nodes pull in turn, and a lost one holds up the rest
  selector:
    matchLabels: {{- include "selector" (list $ "images") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "selector" (list $ "images") | nindent 8 }}
    spec:
      {{- include "pod" $ | nindent 6 }}
      automountServiceAccountToken: false
      nodeSelector: {{ toJson $.Values.workloads.nodeSelector }}
      tolerations: {{ toJson $.Values.workloads.tolerations }}
      containers:
        {{- range $i, $image := values . | uniq | sortAlpha }}
        - name: image-{{ $i }}
          image: {{ quote $image }}
          command: [/bin/sh, -c, "trap exit TERM; sleep 2147483647 & wait"]
          {{- include "unprivileged" $ | nindent 10 }}
          resources: {requests: {cpu: 1m, memory: 4Mi}}
        {{- end }}
{{- end }}
