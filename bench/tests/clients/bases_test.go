package clients

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"agentdrive/bench/cluster"
)

// buildOnBase deploys a sandbox, and expects so many stored copies of busybox afterwards.
func (s *buildSite) buildOnBase(t *testing.T, name, base string, copies int) {
	t.Helper()
	dir := t.TempDir()
	s.write(dir, map[string]string{
		"blaxel.toml":         fmt.Sprintf("type = 'sandbox'\nname = %q\n[runtime]\nmemory = 256", name),
		"Dockerfile":          fmt.Sprintf("FROM %s\nRUN rm -f /*.own; echo %s >/%[2]s.own; echo %[2]s >>/all; chown 7:8 /all; chmod 4755 /all", base, name),
		".docker/config.json": fmt.Sprintf(`{"auths": {%q: {"username": "ci", "password": "secret"}}}`, s.registry),
	})
	do(t, s.Cluster, "deploy", dir)
	files, err := filepath.Glob(s.Data + "/images/blobs/*")
	s.must(err)
	large := 0
	for _, file := range files {
		info, err := os.Stat(file)
		s.must(err)
		if info.Size() > 256<<10 {
			large++
		}
	}
	if large != copies {
		t.Errorf("after the build of %s there are %d complete images, want %d", name, large, copies)
	}
}

func (s *buildSite) shareBases(t *testing.T) {
	s.start()
	s.buildOnBase(t, "one", "tiny", 1)
	s.buildOnBase(t, "two", "sandbox/one", 2)
	s.Do("image", "rm", "tiny")
	wantOutput(t, s.Cluster, "one", "cat /*.own /all; stat -c %u:%g:%a /all", "one one 7:8:4755")
	s.Do("sandbox", "delete", "one")
	s.api.ask("DELETE", s.api.env["BL_API_URL"]+"/images/sandbox/one", "", nil)
	wantOutput(t, s.Cluster, "two", "cat /*.own /all; echo saved >>/all; rm /bin/wget", "two one two")
	do(t, s.Cluster, "sandbox", "fork", "two", "copy")
	wantOutput(t, s.Cluster, "copy", "cat /*.own /all; ls /bin | grep -e wget -e tail", "two one two saved tail")
}

// baseHome checks the home directory of the base images, for root and for another user.
func baseHome(t *testing.T, c *cluster.Cluster) {
	do(t, c, "sandbox", "create", "home", "--memory", "256")
	wantOutput(t, c, "home", "pwd; echo ~; ls -A", "/blaxel /blaxel")
	for _, step := range []struct{ setup, want string }{
		{"useradd -m app", "/home/app"},
		{"chown app /blaxel", "/blaxel"}, // as Dockerfiles for the reference do
	} {
		do(t, c, "sandbox", "exec", "home", step.setup)
		if got := do(t, c, "sandbox", "exec", "home", "--user", "app", "touch ~/file && echo ~"); got != step.want+"\n" {
			t.Errorf("after %s, the home is %q, want %s", step.setup, got, step.want)
		}
	}
	do(t, c, "sandbox", "delete", "home")
}

func TestImagesShareBases(t *testing.T) {
	s := newBuildSite(t, `"disk": "256MiB"`)
	s.shareBases(t)
	s.buildOnBase(t, "three", s.registry+"/tiny", 2)
	s.buildOnBase(t, "four", s.registry+"/tiny", 2)
}

func TestSharingABaseStaysWithinTheDiskLimit(t *testing.T) {
	s := newBuildSite(t, `"disk": "64MiB"`)
	s.start()
	// The layer is small, because it has one symbolic link under many names. The build's disk has only 8,192 inodes for their copies.
	const links = "RUN mkdir /0; ln -s x /0/0; for n in $(seq 99); do ln /0/0 /0/$n; done; for n in $(seq 89); do mkdir /$n; ln /0/* /$n; done"
	s.deploy(map[string]string{"Dockerfile": "FROM tiny\n" + links}, "stored in full")
	wantOutput(t, s.Cluster, "app", "readlink /89/99", "x")
}
