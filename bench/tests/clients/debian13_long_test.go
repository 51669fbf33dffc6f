//go:build long

package clients

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testnet"
)

// debian13Tools returns a /usr of Debian 13 with the programs that sandboxes and builds need.
func debian13Tools(t *testing.T) string {
	need.Programs(t, "mmdebstrap")
	root := filepath.Join(cache(t), "trixie")
	defer lock(t, root).Close()
	const install = `[ -d "$0" ] || { rm -rf --one-file-system "$0.new"
		mmdebstrap --variant=apt --include=runc,buildah,erofs-utils,e2fsprogs,mount trixie "$0.new" && mv "$0.new" "$0"; }`
	if r := cluster.Exec(t.Context(), t.TempDir(), installLimit, nil, testnet.Installer("sh", "-ec", install, root)...); r.Code != 0 {
		t.Fatal(r)
	}
	return root + "/usr"
}

func TestBuildWithTheToolsOfDebian13(t *testing.T) {
	s := newBuildSite(t, `"disk": "256MiB"`)
	usr, program := debian13Tools(t), filepath.Join(t.TempDir(), "agentdrive")
	s.must(os.Rename(s.Bin(), program))
	wrapper := fmt.Sprintf(`#!/bin/sh
		exec unshare --mount sh -ec 'mount --bind -o ro %s /usr; PATH=/usr/bin:/usr/sbin exec %s "$@"' sh "$@"`, usr, program)
	s.must(os.WriteFile(s.Bin(), []byte(wrapper), 0o755))
	s.start()
	if report := s.Do("doctor"); !strings.Contains(report, "runc created one") {
		t.Errorf("doctor cannot create a sandbox:\n%s", report)
	}

	const dockerfile = "FROM tiny AS first\nRUN echo made >/made && ls / >/root-of-step\nFROM tiny\nCOPY --from=first /made /root-of-step /\n"
	r := s.Run("deploy", projectDir(t, map[string]string{"Dockerfile": dockerfile, "blaxel.toml": "type = 'sandbox'\nname = 'app'"}))
	if r.Code != 0 || strings.Contains(r.Stdout+r.Stderr, "userns") {
		t.Fatalf("want a build without runc's warning about ID mappings: %v", r)
	}
	s.expect("cat /made; grep -c -x -e input -e helpers /root-of-step || true", "made\n0")
	s.deploy(map[string]string{"Dockerfile": dockerfile + "RUN ! wget -T 2 -O- http://" + s.forbidden + " && rm /made"}, "Using cache", "app deployed")
	s.expect("ls /made 2>/dev/null || echo removed", "removed")
	if s.reached.Load() != 0 {
		t.Error("a step has reached an address that the operator has not allowed")
	}
}
