package deploy

import (
	"archive/zip"
	"bytes"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/fstest"

	"agentdrive/cmd/internal/plane"
)

func TestSourceOmitsSecretsAndIgnoredFiles(t *testing.T) {
	dir := t.TempDir()
	files := fstest.MapFS{ignoreFile: {Data: []byte("*.log\r\n/top\r\n!keep.log\r\n")}}
	for name := range strings.FieldsSeq(".env .env.prod .env.build secrets top keep.log src/top src/a.log src/node_modules/x .git/HEAD src/data/cluster.key src/data/identity.json") {
		files[name] = &fstest.MapFile{}
	}
	if err := os.CopyFS(dir, files); err != nil {
		t.Fatal(err)
	}
	var notes string
	data, err := io.ReadAll(zipSource(dir, filepath.Join(dir, "secrets"), func(line string) { notes += line }))
	if err != nil {
		t.Fatal(err)
	}
	z, err := zip.NewReader(bytes.NewReader(data), int64(len(data)))
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, f := range z.File {
		names = append(names, f.Name)
	}
	if got, want := strings.Join(names, " "), ".env.build keep.log src/ src/top"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if !strings.Contains(notes, `"src/data" belongs to a data directory`) {
		t.Errorf("the notes are %q", notes)
	}
	if _, err := io.ReadAll(Tar(dir+"/src/data", "", nil)); err == nil || !strings.Contains(err.Error(), "belongs to a data directory") {
		t.Errorf("an archive of a data directory: %v", err)
	}
}

func TestBadSourceFailsBeforeAnyRequest(t *testing.T) {
	p := Project{source: t.TempDir(), Sandbox: new(SandboxSpec)}
	if err := syscall.Mkfifo(filepath.Join(p.source, "pipe"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := p.Deploy(t.Context(), &plane.Client{}); err == nil || !strings.Contains(err.Error(), ignoreFile) {
		t.Errorf("got %v", err)
	}
}
