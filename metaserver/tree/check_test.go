package tree

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
)

// Each kind of damage is found, and equally with any number of passes.
func TestCheckFindsDamage(t *testing.T) {
	edit := func(w *world, ino meta.Ino, change func(*inode)) {
		n, err := w.space.inode(w.tx, ino)
		if err != nil {
			t.Fatal(err)
		}
		change(n)
		w.tx.Set(w.space.inodeKey(ino), encode(n))
	}
	for want, damage := range map[string]func(w *world, a, b, file meta.Ino){
		"/a/b/file: 3 links, 1 names": func(w *world, _, _, file meta.Ino) { edit(w, file, func(n *inode) { n.Nlink = 3 }) },
		"/a/b/file: does not exist":   func(w *world, _, _, file meta.Ino) { w.tx.Delete(w.space.inodeKey(file)) },
		"<inode: 1 links, 0 names":    func(w *world, _, b, _ meta.Ino) { w.tx.Delete(w.space.entryKey(b, "file")) },
		"/a/b/file: not within a live block": func(w *world, _, _, _ meta.Ino) {
			w.tx.Delete(blockKey(chunk.BlockID{1}))
		},
		": counters: 9 files, want 4": func(w *world, _, _, _ meta.Ino) { w.tx.Set(w.space.counterKey(), encode(&counters{Files: 9})) },
		"<inode: cannot be reached": func(w *world, a, b, _ meta.Ino) {
			w.tx.Delete(w.space.entryKey(meta.RootIno, "a"))
			w.tx.Set(w.space.entryKey(b, "a"), encode(&entry{a, meta.ModeDir}))
			edit(w, a, func(n *inode) { n.Parent = b })
		},
	} {
		w := newWorld(t)
		a := w.make(meta.RootIno, "a", meta.ModeDir|0o755).Ino
		b := w.make(a, "b", meta.ModeDir|0o755).Ino
		file := w.make(b, "file", meta.ModeRegular|0o644).Ino
		w.writeBlock(file, chunk.BlockID{1}, 0)
		damage(w, a, b, file)
		check := func(passes uint64) (found []string) {
			report := func(ino meta.Ino, problem string) {
				if err := w.space.Paths(w.tx, []meta.Ino{ino}, func(_ meta.Ino, path string) { found = append(found, fmt.Sprint(path, ": ", problem)) }); err != nil {
					t.Fatal(err)
				}
			}
			if err := w.space.CheckInPasses(w.tx, passes, report); err != nil {
				t.Fatal(err)
			}
			if err := CheckBlocksInPasses(w.tx, passes, func(problem string) { found = append(found, problem) }); err != nil {
				t.Fatal(err)
			}
			slices.Sort(found)
			return found
		}
		found := check(1)
		path, text, _ := strings.Cut(want, ": ")
		if !slices.ContainsFunc(found, func(f string) bool { return strings.HasPrefix(f, path) && strings.Contains(f, text) }) {
			t.Errorf("no %q in %q", want, found)
		}
		for passes := uint64(2); passes <= 5; passes++ {
			if got := check(passes); !slices.Equal(got, found) {
				t.Errorf("%d passes found %q, one found %q", passes, got, found)
			}
		}
	}
}
