//go:build long

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testnet"
)

const releaseCommit = "d18f4d7"

// buildRelease needs a clone with history.
func buildRelease(t *testing.T) string {
	dir := t.TempDir()
	must(t, "../..", "git", "archive", "-o", dir+"/source.tar", releaseCommit)
	must(t, dir, "tar", "-xf", "source.tar")
	build := testnet.Installer("go", "build", "-o", "agentdrive", "./cmd/agentdrive")
	if r := cluster.Exec(t.Context(), dir, 15*time.Minute, nil, build...); r.Code != 0 { // the build cache may be empty
		t.Fatal(r)
	}
	return filepath.Join(dir, "agentdrive")
}

// A released mount and a new one keep working while the servers are upgraded one
// by one. The upgrade can be undone until the last metadata server has it.
func TestRollingUpgrade(t *testing.T) {
	fit(t)
	released, program := buildRelease(t), filepath.Join(t.TempDir(), "agentdrive")
	install := func(bin string) { must(t, "/", "cp", "--remove-destination", bin, program) }
	install(released)
	c := cluster.Start(t, cluster.Options{Bin: program, Nodes: 3, NoRespawn: true})
	c.Do("drive", "create", "demo")
	mounts := []string{c.Mount("demo", "released")}
	install(binary)
	mounts = append(mounts, c.Mount("demo", "new"))

	files := sampleFiles{}
	restartWith := func(bin, role string, id uint32) {
		t.Helper()
		restart := c.Kill(c.Server(role, id))
		install(bin)
		restart()
		install(binary)
		c.WaitFor("healthy")
		for i, dir := range mounts {
			name := fmt.Sprint("file-", len(files))
			files[name] = []byte(strings.Repeat(name, 20_000))
			write(t, filepath.Join(dir, name), string(files[name]))
			if read(t, filepath.Join(mounts[1-i], name)) != string(files[name]) {
				t.Fatalf("%s differs between the mounts", name)
			}
		}
	}
	format := func() string { return read(t, c.Data+"/metaserver-1/FORMAT") }
	restartWith(binary, cluster.Meta, 1)
	restartWith(binary, cluster.Meta, 2)
	restartWith(released, cluster.Meta, 1)
	restartWith(binary, cluster.Meta, 1)
	if format() != "2\n" {
		t.Fatalf("format %q while a released server is a member", format())
	}
	restartWith(binary, cluster.Meta, 3)
	c.Eventually("new directory format", func() bool { return format() != "2\n" })
	for id := uint32(1); id <= 3; id++ {
		restartWith(binary, cluster.Chunk, id)
	}
	files.verify(t, c)
	for _, dir := range mounts {
		c.Do("umount", dir)
	}

	restart := c.Kill(c.Server(cluster.Meta, 1))
	install(released)
	restart()
	c.Eventually("refusal of the upgraded directory", func() bool {
		log, _ := os.ReadFile(c.Root + "/metaserver-1-again.log")
		return strings.Contains(string(log), "upgrade this program")
	})
}
