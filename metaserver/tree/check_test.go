package tree

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
)

// Each kind of damage is found, with the path of its file.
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
		var found []string
		err := w.space.CheckUsing(w.tx, sortInMemory, func(ino meta.Ino, problem string) {
			if err := w.space.Paths(w.tx, []meta.Ino{ino}, func(_ meta.Ino, path string) {
				found = append(found, fmt.Sprint(path, ": ", problem))
			}); err != nil {
				t.Fatal(err)
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		path, text, _ := strings.Cut(want, ": ")
		if !slices.ContainsFunc(found, func(f string) bool { return strings.HasPrefix(f, path) && strings.Contains(f, text) }) {
			t.Errorf("no %q in %q", want, found)
		}
	}
}

// addEveryRecord adds a directory whose files need each kind of record that is checked.
func (w *world) addEveryRecord(n byte) {
	top := w.make(meta.RootIno, fmt.Sprint(n), dir).Ino
	sub := w.make(top, "sub", dir).Ino
	linked, unlinked := w.make(sub, "linked", file).Ino, w.make(sub, "unlinked", file).Ino
	w.do(&meta.Link{Ino: linked, Parent: top, Name: "link"})
	w.do(&meta.SetXattr{Ino: linked, Name: "user.large", Value: make([]byte, 8000)})
	w.writeBlock(linked, chunk.BlockID{n, 1}, 0)
	w.writeBlock(linked, chunk.BlockID{n, 2}, 100)
	w.writeBlock(unlinked, chunk.BlockID{n, 3}, 0)
	w.do(&meta.Unlink{Parent: sub, Name: "unlinked"})
	if n%2 == 0 {
		w.resolve(unlinked, 7)
	}
}

func (w *world) problems(sort Sort) (found []string, err error) {
	err = w.space.CheckUsing(w.tx, sort, func(_ meta.Ino, problem string) { found = append(found, problem) })
	return found, errors.Join(err, CheckBlocksUsing(w.tx, sort, func(problem string) { found = append(found, problem) }))
}

func TestCheckFindsEveryLostRecord(t *testing.T) {
	w := newWorld(t)
	for n := range byte(3) {
		w.addEveryRecord(n)
	}
	w.check()
	var records [][2][]byte
	if err := w.tx.Scan(nil, nil, func(k, val []byte) bool {
		records = append(records, [2][]byte{slices.Clone(k), slices.Clone(val)})
		return true
	}); err != nil {
		t.Fatal(err)
	}
	for _, r := range records {
		w.tx.Delete(r[0])
		if found, err := w.problems(sortInMemory); len(found) == 0 || err != nil {
			t.Errorf("the loss of %q was not found: %v", r[0], err)
		}
		w.tx.Set(r[0], r[1])
	}
}

func TestCheckFindsSharedContent(t *testing.T) {
	w := newWorld(t)
	first, second := w.make(meta.RootIno, "first", file).Ino, w.make(meta.RootIno, "second", file).Ino
	w.writeBlock(first, chunk.BlockID{1}, 0)
	n, err := w.space.inode(w.tx, first)
	if err != nil {
		t.Fatal(err)
	}
	w.tx.Set(w.space.inodeKey(second), encode(n))
	if found, err := w.problems(sortInMemory); err != nil || !strings.Contains(fmt.Sprint(found), "belongs to two inodes") {
		t.Errorf("%q, %v", found, err)
	}
}

func TestCheckReadsGrowLinearly(t *testing.T) {
	reads := func(directories byte) int {
		w := newWorld(t)
		for n := range directories {
			w.addEveryRecord(n)
		}
		w.tx.keys = 0
		w.check()
		return w.tx.keys
	}
	if small, large := reads(20), reads(200); large > 10*small {
		t.Errorf("%d records read, and %d for ten times the files", small, large)
	}
}

// References that a failing sort withholds must not be reported as damage.
func TestCheckStopsWhenSortFails(t *testing.T) {
	w := newWorld(t)
	w.addEveryRecord(1)
	broken := errors.New("cannot read the sorted references")
	for failAt := 0; ; failAt++ {
		calls := 0
		found, err := w.problems(func(produce func(func([]byte)) error, consume func(func() ([]byte, error)) error) error {
			return sortInMemory(produce, func(next func() ([]byte, error)) error {
				return consume(func() ([]byte, error) {
					if calls++; calls-1 == failAt {
						return nil, broken
					}
					return next()
				})
			})
		})
		if len(found) > 0 || errors.Is(err, broken) != (failAt < calls) {
			t.Fatalf("failure at reference %d of %d: %q, %v", failAt, calls, found, err)
		}
		if failAt >= calls {
			return
		}
	}
}
