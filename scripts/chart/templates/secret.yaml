{{- if not .Values.existingSecret }}
{{- $old := (lookup "v1" "Secret" .Release.Namespace (include "secret" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "secret" . }}
  annotations: {helm.sh/resource-policy: keep} # the servers' disks are useless without it
data:
  cluster.key: {{ get $old "cluster.key" | default (randBytes 32 | sha256sum | printf "%s\n" | b64enc) }}
  api.key: {{ get $old "api.key" | default (randAlphaNum 40 | lower | print "bl_" | b64enc) }}
{{- end }}
