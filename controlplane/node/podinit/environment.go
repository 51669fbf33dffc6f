package podinit

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"agentdrive/controlplane/internal/sdkenv"
)

// As in package oci, a large environment is also in a file of NAME\0VALUE\0 pairs.
const (
	envFile  = "/var/secrets/bl-env/env"
	largeEnv = 2 << 10
)

// SetEnvironment replaces this process's environment, which commands inherit.
func (b *Boot) SetEnvironment() (err error) {
	os.Clearenv()
	for _, e := range b.Env {
		err = errors.Join(err, os.Setenv(e.Name, e.Value))
	}
	var text []byte
	for _, e := range sdkenv.Guard(os.Environ()) {
		text = append(append(text, strings.Replace(e, "=", "\x00", 1)...), 0)
	}
	if len(text) < largeEnv {
		return err
	}
	return errors.Join(err, os.MkdirAll(filepath.Dir(envFile), 0o755), os.WriteFile(envFile, text, 0o444), os.Setenv("BL_ENV_VAR_PATH", envFile))
}
