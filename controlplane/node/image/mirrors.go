package image

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/toolchain"
)

// Mirrors says how the setup of the platform's images reaches package registries.
type Mirrors struct {
	Env      []node.Env
	CABundle string // PEM; "" is the host's
	Apt      string // the archive in the image's apt sources; "" is the distribution's
}

// setupHook starts a hook. It runs the command that follows it in the root, with the
// mirrors set and the toolchain's scripts in /tmp, which is not archived.
const setupHook = `umask 022 && cp "$AGENTDRIVE_OUT"/setup/* "$1/tmp" && chroot "$1" env -i /bin/sh /tmp/with-mirrors `

// writeSetup writes the files of setupHook to the work directory.
func (m Mirrors) writeSetup(work string) error {
	script := "export PATH=/usr/local/bin:/usr/bin:/bin HOME=/tmp NODE_EXTRA_CA_CERTS=/tmp/ca.pem SSL_CERT_FILE=/tmp/ca.pem PIP_CERT=/tmp/ca.pem\n"
	for _, e := range m.Env {
		if slices.Contains([]string{"NPM_CONFIG_REGISTRY", "PIP_INDEX_URL", "PIP_TRUSTED_HOST", "CONDA_CHANNELS"}, e.Name) {
			script += fmt.Sprintf("export %s='%s'\n", e.Name, strings.ReplaceAll(e.Value, "'", "%27"))
		}
	}
	if m.CABundle == "" {
		system, _ := os.ReadFile("/etc/ssl/certs/ca-certificates.crt") // a host need not have public roots
		m.CABundle = string(system)
	}
	files := toolchain.Scripts()
	files["with-mirrors"], files["ca.pem"] = script+`exec "$@"`, m.CABundle
	dir := filepath.Join(work, "setup")
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			return err
		}
	}
	return nil
}
