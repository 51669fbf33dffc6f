package image

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"agentdrive/internal/testing/need"
)

func TestImageGetsAptFilesOfItsOwn(t *testing.T) {
	need.Programs(t, "sh", "tar")
	host := hostApt{suite: "bookworm", config: "Acquire::http::Proxy \"http://me:password@proxy.example\";\nAcquire::Retries \"3\";\n"}
	if options := host.downloadOptions(); !strings.Contains(options, "password@") || !strings.Contains(options, "/etc/apt/auth.conf") {
		t.Errorf("downloads lack the host's credentials:\n%s", options)
	}
	root := t.TempDir()
	for name, text := range map[string]string{ // as mmdebstrap leaves them
		"sources.list":                      "deb http://me:password@mirror.example bookworm main",
		"sources.list.d/0001company.list":   "deb http://me:password@company.example bookworm main",
		"sources.list.d/0002debian.sources": "URIs: mirror+file:///etc/apt/mirrors/debian.list",
		"apt.conf.d/99mmdebstrap":           host.downloadOptions(),
	} {
		name = filepath.Join(root, "etc/apt", name)
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for mirror, want := range map[string]string{"": "Suites: bookworm-security\n", "http://own.example/debian": "URIs: http://own.example/debian\n"} {
		work := t.TempDir()
		if err := host.writeImageFiles(work, mirror); err != nil {
			t.Fatal(err)
		}
		hook := exec.Command("sh", "-c", archiveHook("root.tar")+` && tar -xOf "$AGENTDRIVE_OUT/root.tar"`, "sh", root)
		hook.Env = append(os.Environ(), "AGENTDRIVE_OUT="+work)
		out, err := hook.CombinedOutput()
		if text := string(out); err != nil || strings.Contains(text, "password") || strings.Contains(text, "mirror+file") ||
			!strings.Contains(text, want) || !strings.Contains(text, "Acquire::Retries") {
			t.Errorf("%v; the image's files have:\n%s", err, text)
		}
	}
}
