//go:build long

package clients

import (
	"path/filepath"
	"testing"
)

// sandboxPython is the version in the base images, which is Debian's.
const sandboxPython = "3.11"

// sandboxPackages returns a directory with the Python packages in source, as the base images need them.
func sandboxPackages(t *testing.T, source string) string {
	dir := installedAs(t, filepath.Base(source)+"-sandbox", source+"/requirements.txt", func(string) [][]string {
		return pipSteps(t, defaultPython, "--python-version", sandboxPython, "--target", "packages")
	})
	return filepath.Join(dir, "packages")
}
