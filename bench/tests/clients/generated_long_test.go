//go:build long

package clients

import (
	"path/filepath"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// TestGeneratedClient generates a client from the OpenAPI document, and uses a drive and a sandbox with that client alone.
func TestGeneratedClient(t *testing.T) {
	cluster.Need(t)
	bin, err := cluster.Build(t.TempDir())
	must(t, err)
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0"}})
	images(t, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")
	c.Do("drive", "create", "shop")

	generator := pythonWith(t, "testdata/openapi-python")
	script := `openapi-python-client generate --url "$BL_API_URL/openapi.json" --meta none; python - shop <` + generator[1]
	output := runWithEnv(t, c, t.TempDir(), filepath.Dir(generator[0]), script)
	if strings.Contains(output, "WARNING") { // the generator has left out a part of the document
		t.Error(output)
	}
}
