// Package proxytrust has the variables that make programs in a sandbox accept the egress
// proxy's certificates. They hide the image's own authorities, so only sandboxes that use
// the proxy get them.
package proxytrust

import (
	"path"

	"agentdrive/controlplane/node"
)

// Path is the route of the sandbox API that takes a Request.
const Path = "/environment/trust-proxy"

// Request sets the variables for the processes that a running sandbox starts from now on.
type Request struct {
	Keep []string `json:"keep"` // variables that the user has set
}

// Env returns the variables.
func Env() (env []node.Env) {
	for _, name := range []string{"SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "PIP_CERT", "CURL_CA_BUNDLE", "GIT_SSL_CAINFO", "NODE_EXTRA_CA_CERTS"} {
		env = append(env, node.Env{Name: name, Value: path.Join(node.InsideDir, node.EgressCAFile)})
	}
	return env
}
