{{- if and .Values.node.priorityQuota .Values.node.priorityClass }}
# GKE admits pods of a system priority class only where a quota covers that class.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: {{ .Release.Name }}-node
spec:
  hard: {pods: "1G"}
  scopeSelector:
    matchExpressions: [{scopeName: PriorityClass, operator: In, values: [{{ quote .Values.node.priorityClass }}]}]
{{- end }}
