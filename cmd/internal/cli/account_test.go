package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"agentdrive/internal/trust"
)

func TestForeignDataDirectory(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"cluster.json", "controlplane", "cluster.key"} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if got := HasCluster(dir); got != (name == "cluster.key") {
			t.Errorf("with %s: %t", name, got)
		}
	}
}

func TestCredentialFilesWithBOM(t *testing.T) {
	file, secret := filepath.Join(t.TempDir(), "secret"), strings.Repeat("ab", trust.SecretSize)
	if err := os.WriteFile(file, []byte("\ufeff"+secret+"\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := trust.Load(file); err != nil {
		t.Error(err)
	}
	in := &Input{TokenFile: file}
	if token, err := ReadToken(in); token != secret || err != nil {
		t.Errorf("%q, %v", token, err)
	}
	if err := os.Truncate(file, 0); err != nil {
		t.Fatal(err)
	}
	if _, err := ReadToken(in); err == nil {
		t.Error("an empty token file was accepted")
	}
}
