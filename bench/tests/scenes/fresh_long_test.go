//go:build long

package scenes

import (
	"strings"
	"testing"
)

func TestFreshMountGoSources(t *testing.T) {
	root, err := output(".", "go", "env", "GOROOT")
	if err != nil {
		t.Fatal(err)
	}
	walkFresh(t, strings.TrimSpace(root)+"/src/", 1500)
}
