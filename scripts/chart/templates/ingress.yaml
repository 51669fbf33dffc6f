{{- /* After --reuse-values, any of these values may be missing. */}}
{{- with .Values.ingress }}{{ if .enabled }}
{{- $name := "^([a-z0-9]([a-z0-9-]*[a-z0-9])?[.])*[a-z]([a-z0-9-]*[a-z0-9])?$" }}
{{- range list .apiHost .gatewayHost (.previewDomain | default "none") }}
{{- if not (regexMatch $name (toString .)) }}
{{- fail "ingress.apiHost, ingress.gatewayHost and the optional ingress.previewDomain must be host names such as drive.example.org" }}
{{- end }}
{{- end }}
{{- if eq .apiHost .gatewayHost }}{{ fail "ingress.apiHost and ingress.gatewayHost must differ" }}{{ end }}
{{- $ports := dict .apiHost "api" .gatewayHost "gateway" }}
{{- if .previewDomain }}
{{- if eq .previewDomain (regexReplaceAll "^[^.]*[.]" .gatewayHost "") }}{{ fail "ingress.gatewayHost must not be directly below ingress.previewDomain" }}{{ end }}
{{- $_ := set $ports (print "*." .previewDomain) "gateway" }}
{{- end }}
{{- $annotations := dict }}
{{- range $key, $value := dict "body-size" "0" "request-buffering" "off" "read-timeout" "86400" "send-timeout" "86400" }}
{{- $_ := set $annotations (print "nginx.ingress.kubernetes.io/proxy-" $key) $value }}
{{- end }}
{{- range $key, $value := .annotations }}{{ $_ := set $annotations $key (toString $value) }}{{ end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $.Release.Name }}
  annotations: {{ toJson $annotations }}
spec:
  {{- with .className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  tls:
    - hosts: {{ keys $ports | sortAlpha | toJson }}
      {{- with .tlsSecret }}
      secretName: {{ quote . }}
      {{- end }}
  rules:
    {{- range $host, $port := $ports }}
    - host: {{ quote $host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: {service: {name: {{ $.Release.Name }}-controlplane, port: {name: {{ $port }}}}}
    {{- end }}
{{- end }}{{ end }}
