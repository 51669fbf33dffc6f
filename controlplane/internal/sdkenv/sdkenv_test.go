package sdkenv

import (
	"encoding/base64"
	"slices"
	"strings"
	"testing"

	"agentdrive/controlplane/node"
)

func TestGuard(t *testing.T) {
	const api = "http://" + node.InsideAPI + "/v0"
	token := "header." + base64.RawURLEncoding.EncodeToString([]byte(`{"iss":"`+api+`"}`)) + ".signature"
	key, headers := base64.StdEncoding.EncodeToString([]byte("id:"+token)), "Authorization=Bearer%20"+token
	platform := []string{"BL_API_URL=" + api, "BL_CLIENT_CREDENTIALS=" + key, "OTEL_EXPORTER_OTLP_ENDPOINT=" + api, "OTEL_EXPORTER_OTLP_HEADERS=" + headers}
	exempt := PlatformIP + "," + strings.Join(VendorHosts, ",")
	for own, want := range map[string]map[string]string{
		"A=1":                                 {"PYTHONPATH": PythonHookDir, "BL_CLIENT_CREDENTIALS": key, "OTEL_EXPORTER_OTLP_HEADERS": headers, "NO_PROXY": ""},
		"PYTHONPATH=":                         {"PYTHONPATH": PythonHookDir},
		"PYTHONPATH=/app::" + PythonHookDir:   {"PYTHONPATH": PythonHookDir + ":/app:"},
		"BL_API_URL= BL_DISABLE_H2=0":         {"BL_API_URL": api, "BL_DISABLE_H2": "1", "BL_CLIENT_CREDENTIALS": key},
		"BL_API_URL=https://other.example":    {"BL_API_URL": "https://other.example", "BL_CLIENT_CREDENTIALS": ""},
		"BL_RUN_URL=http://127.0.0.74@a.test": {"BL_CLIENT_CREDENTIALS": ""},
		"BL_RUN_INTERNAL_HOST=other.example":  {"BL_CLIENT_CREDENTIALS": ""},
		"BL_API_URL=https://other.example BL_CLIENT_CREDENTIALS=b3du": {"BL_CLIENT_CREDENTIALS": "b3du"},
		"OTEL_EXPORTER_OTLP_LOGS_ENDPOINT=https://other.example":      {"OTEL_EXPORTER_OTLP_HEADERS": "", "BL_CLIENT_CREDENTIALS": key},
		"HTTP_PROXY=http://proxy.example NO_PROXY=mine":               {"NO_PROXY": "mine," + exempt, "no_proxy": "mine," + exempt},
		"all_proxy=http://proxy.example no_proxy=*":                   {"NO_PROXY": "*", "no_proxy": "*"},
	} {
		once := Guard(slices.Concat(platform, strings.Fields(own)))
		for _, env := range []environment{once, Guard(once)} {
			for name, value := range want {
				if env.get(name) != value {
					t.Errorf("with %s, %s is %q, want %q", own, name, env.get(name), value)
				}
			}
		}
	}
	if outside := []string{"PYTHONPATH=/app"}; !slices.Equal(Guard(outside), outside) {
		t.Errorf("outside a workload: %q", Guard(outside))
	}
}
