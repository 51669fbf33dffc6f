// Package sdkenv keeps the variables of a workload from sending its credentials anywhere but to the platform.
//
// The SDKs find the platform through variables, and fall back to their vendor's service. Images, workloads and
// single commands can all replace those variables, so Guard runs last, when a process starts.
package sdkenv

import (
	"cmp"
	"encoding/base64"
	"net/url"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"agentdrive/controlplane/node"
)

// VendorHosts are the SDKs' default servers. A sandbox's /etc/hosts maps them to PlatformIP, which has no HTTPS port.
// So an SDK that has lost its settings, as after `PYTHONPATH=. python`, fails to connect.
var VendorHosts = []string{"api.blaxel.ai", "run.blaxel.ai", "api.blaxel.dev", "run.blaxel.dev"}

// PlatformIP is the address of the platform inside a sandbox.
var PlatformIP, _, _ = strings.Cut(node.InsideAPI, ":")

// PythonHookDir has the sitecustomize.py that gives the Python SDK its URLs.
var PythonHookDir = path.Join(node.InsideDir, node.PythonDir)

// environment has NAME=VALUE entries, of which the last for a name counts.
type environment []string

// Guard returns entries with the settings that the SDKs need, and without the platform's credentials if a variable
// names another server for them. Outside a workload, where BL_API_URL is absent, it changes nothing.
func Guard(entries []string) []string {
	env := environment(slices.Clone(entries))
	if !slices.ContainsFunc(env, named("BL_API_URL")) {
		return entries
	}
	env.set("BL_API_URL", cmp.Or(env.get("BL_API_URL"), "http://"+node.InsideAPI+"/v0"))
	env.set("BL_RUN_URL", cmp.Or(env.get("BL_RUN_URL"), "http://"+node.InsideGateway))
	env.putHookFirst()
	env.bypassProxies()
	if secret, _ := base64.StdEncoding.DecodeString(env.get("BL_CLIENT_CREDENTIALS")); hasPlatformToken(string(secret)) {
		env.set("BL_DISABLE_H2", "1") // with HTTP/2, the TypeScript SDK connects to its vendor's regions
		if env.leavesPlatform("BL_API_URL", "BL_RUN_URL", "BL_RUN_INTERNAL_HOST") {
			env.unset("BL_CLIENT_CREDENTIALS")
		}
	}
	const otlp = "OTEL_EXPORTER_OTLP_"
	if hasPlatformToken(env.get(otlp+"HEADERS")) && env.leavesPlatform(otlp+"ENDPOINT", otlp+"TRACES_ENDPOINT", otlp+"METRICS_ENDPOINT", otlp+"LOGS_ENDPOINT") {
		env.unset(otlp + "HEADERS")
	}
	return env
}

func (e *environment) putHookFirst() {
	own := slices.DeleteFunc(filepath.SplitList(e.get("PYTHONPATH")), func(dir string) bool { return dir == PythonHookDir })
	e.set("PYTHONPATH", strings.Join(append([]string{PythonHookDir}, own...), ":"))
}

// bypassProxies exempts the platform from the workload's HTTP proxy, and also VendorHosts, which the proxy would resolve.
func (e *environment) bypassProxies() {
	isSet := func(name string) bool { return e.get(name)+e.get(strings.ToUpper(name)) != "" }
	if !slices.ContainsFunc([]string{"http_proxy", "https_proxy", "all_proxy"}, isSet) {
		return
	}
	either := cmp.Or(e.get("no_proxy"), e.get("NO_PROXY"))
	for _, name := range []string{"no_proxy", "NO_PROXY"} {
		hosts := strings.FieldsFunc(cmp.Or(e.get(name), either), func(r rune) bool { return r == ',' })
		for _, host := range append([]string{PlatformIP}, VendorHosts...) {
			if !slices.Contains(hosts, host) && !slices.Equal(hosts, []string{"*"}) {
				hosts = append(hosts, host)
			}
		}
		e.set(name, strings.Join(hosts, ","))
	}
}

// leavesPlatform reports whether one of these variables has the address of another server.
func (e environment) leavesPlatform(names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		u, err := url.Parse(e.get(name))
		return e.get(name) != "" && (err != nil || u.Hostname() != PlatformIP)
	})
}

// hasPlatformToken reports whether text ends with a JSON Web Token that was issued for use inside a workload.
func hasPlatformToken(text string) bool {
	parts := strings.Split(text, ".")
	if len(parts) < 3 {
		return false
	}
	claims, _ := base64.RawURLEncoding.DecodeString(parts[len(parts)-2])
	return strings.Contains(string(claims), "http://"+node.InsideAPI)
}

func named(name string) func(entry string) bool {
	return func(entry string) bool { return strings.HasPrefix(entry, name+"=") }
}

func (e environment) get(name string) string {
	for _, entry := range slices.Backward(e) {
		if value, ok := strings.CutPrefix(entry, name+"="); ok {
			return value
		}
	}
	return ""
}

func (e *environment) unset(name string) { *e = slices.DeleteFunc(*e, named(name)) }

func (e *environment) set(name, value string) {
	e.unset(name)
	*e = append(*e, name+"="+value)
}
