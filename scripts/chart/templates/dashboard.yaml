{{- if .Values.grafanaDashboard }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-dashboard
  labels: {grafana_dashboard: "1"}
data:
  agentdrive.json: {{ .Files.Get "dashboard.json" | quote }}
{{- end }}
