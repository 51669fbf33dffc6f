//go:build long

package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// The state of the leader is damaged while it runs, and that of a follower while it is down.
func TestDamagedMetadataIsRebuilt(t *testing.T) {
	cluster.Need(t)
	c := cluster.Start(t, cluster.Options{Bin: binary, Nodes: 3, NoRespawn: true})
	files := storeSamples(t, c)
	c.Do("down")
	group := func(server string) string { return filepath.Join(c.Data, server, "group-1") }
	write(t, group("metaserver-1")+"/state/DAMAGED", "the other servers agree on another digest")
	c.Up()
	c.WaitFor("healthy")

	c.Do("server", "lead", "metaserver-2")
	stopWork := keepBusy(t, c.Mount("demo", "writer"), c.Mount("demo", "reader"))
	tables, _ := filepath.Glob(group("metaserver-2") + "/state/*/*.sst")
	if len(tables) == 0 {
		t.Fatal("the store has no tables")
	}
	table, err := os.OpenFile(tables[0], os.O_WRONLY, 0)
	if err == nil {
		defer table.Close()
		_, err = table.WriteAt([]byte("damage"), 20)
	}
	if err != nil {
		t.Fatal(err)
	}
	c.Eventually("the rebuild", func() bool { _, err := os.Stat(group("metaserver-2") + "/state.damaged"); return err == nil })
	c.WaitFor("healthy")

	c.Kill(c.Server(cluster.Meta, 3)) // the two rebuilt replicas are the majority
	c.WaitFor("serving")
	written, dir := stopWork(), c.Mount("demo", "fresh")
	for n := range written {
		if err := checkNumbered(dir, n); err != nil {
			t.Error(err)
		}
	}
	files.verify(t, c)
}

func TestKeyRotation(t *testing.T) {
	cluster.Need(t)
	c := cluster.Start(t, cluster.Options{Bin: binary})
	files, key, old, token := storeSamples(t, c), c.Data+"/cluster.key", c.Root+"/old.key", c.Root+"/token"
	write(t, token, c.Do("token", "create", "demo"))
	must(t, "/", "chmod", "600", token)
	c.Do("down")
	must(t, "/", "mv", key, old)
	c.Do("key", key, "--replaces", old)
	c.Up()
	c.WaitFor("healthy")
	files.verify(t, c)

	for want, args := range map[string][]string{
		"signed by another": {"mount", "demo", t.TempDir(), "--token-file", token},
		"key":               {"drive", "list", "--key", old, "--timeout", "2s"},
	} {
		if r := c.Run(args...); r.Code == 0 || !strings.Contains(r.Stderr, want) {
			t.Errorf("want a refusal with %q: %v", want, r)
		}
	}
	c.Do("down")
	must(t, "/", "mv", old, key)
	if r := c.Run("up", "--detach", "--timeout", "10s"); r.Code == 0 || !strings.Contains(r.Stderr, "has been replaced") {
		t.Errorf("starting with the old key: %v", r)
	}
}
