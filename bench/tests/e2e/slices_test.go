package e2e

import (
	"crypto/rand"
	"fmt"
	"os"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// Mounts of two subtrees and of the whole drive read files that share blocks, through
// one disk cache. Each gets its own bytes, whichever filled the cache first.
func TestSubtreesShareBlocksAndCache(t *testing.T) {
	cluster.Need(t)
	c := start(t, 1)
	c.Eventually("the switch to slices", func() bool {
		return strings.Contains(c.Do("logs", "--lines", "1000"), "confined to byte ranges")
	})
	writer, files := c.Mount("demo", "writer"), map[string]string{}
	for i := range 40 {
		name := fmt.Sprintf("/%c/%d", "ab"[i%2], i)
		files[name] = strings.Repeat(rand.Text(), 200+i*i*10)
		write(t, writer+name, files[name])
	}
	c.Do("sync", writer)
	verify := func() {
		t.Helper()
		for _, root := range []string{"/a", "/", "/b", "/a"} {
			dir := c.Mount("demo", "reader", "--path", root, "--cache-size", "64M")
			for name, want := range files {
				if rest, inside := strings.CutPrefix(name, root); inside && read(t, dir+"/"+rest) != want {
					t.Errorf("%s differs in a mount of %s", name, root)
				}
			}
			c.Do("umount", dir)
		}
	}
	verify()

	if err := os.Rename(writer+"/b/39", writer+"/a/39"); err != nil {
		t.Fatal(err)
	}
	files["/a/39"] = files["/b/39"]
	delete(files, "/b/39")
	if err := os.Truncate(writer+"/a/38", 70_001); err != nil {
		t.Fatal(err)
	}
	files["/a/38"] = files["/a/38"][:70_001]
	verify()
}
