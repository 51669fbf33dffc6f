//go:build long

package e2e

import (
	"fmt"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// The objects of the last release stay readable beside encrypted ones, also after a rotation of the key.
func TestEncryptionAcrossUpgradeAndRotation(t *testing.T) {
	cluster.Need(t)
	released, s3, bin := buildRelease(t, "da1075a"), startMinIO(t), t.TempDir()+"/agentdrive"
	must(t, "/", "ln", "-s", released, bin)
	c := cluster.Start(t, cluster.Options{Bin: bin})
	c.Do("drive", "create", "demo")
	c.Do("drive", "set", "demo", "--tier", "s3://backups/tier", "--tier-after", "1s")
	content, names := strings.Repeat("a secret", 1<<20), []string{"old", "new"}
	for i, name := range names {
		dir := c.Mount("demo", name)
		write(t, dir+"/"+name, content)
		c.Do("umount", dir)
		c.Eventually("tiered blocks", func() bool {
			return strings.Contains(c.Do("drive", "get", "demo", "--json"), fmt.Sprint(`"s3_bytes":`, (i+1)*len(content)))
		})
		c.Do("backup", "s3://backups/plain")
		c.Do("down")
		must(t, "/", "ln", "-sf", binary, bin)
		c.Up()
	}
	stored := 0
	for _, o := range s3.objects("tier/") {
		stored += int(o.Size)
	}
	if stored < len(content) || stored > len(content)*11/10 {
		t.Errorf("the tier has %d bytes for one plain and one compressed file of %d", stored, len(content))
	}

	key, old := c.Data+"/cluster.key", c.Root+"/old.key"
	c.Do("down")
	must(t, "/", "mv", key, old)
	c.Do("key", key, "--replaces", old)
	c.Up()
	c.Do("fsck") // reads every object
	c.Do("backup", "s3://backups/encrypted", "--backup-key", key)
	for _, args := range [][]string{{"restore", "s3://backups/plain"}, {"restore", "s3://backups/encrypted", "--backup-key", old}} {
		restored := cluster.Start(t, cluster.Options{Bin: binary})
		restored.Do(args...)
		dir := restored.Mount("demo", "b")
		for _, name := range names {
			if read(t, dir+"/"+name) != content {
				t.Errorf("%v: file %s differs", args, name)
			}
		}
	}
}
