package core

import (
	"fmt"
	"slices"
	"testing"

	"agentdrive/metaserver/meta"
)

// newFile creates a file with some bytes, and leaves it open.
func (h *harness) newFile(name string, size int) meta.Ino {
	ino := h.wantResult(h.request(createIn(sharedDir, name))).(*meta.EntryResult).Attr.Ino
	h.step(OpenFile{Ino: ino})
	h.wantResult(h.request(WriteFile{Ino: ino, Data: make([]byte, size)}))
	return ino
}

func TestSmallNewFileIsSentWithItsData(t *testing.T) {
	h := sharing(t, meta.ClusterV5)
	small, large, temporary := h.newFile("small", lazyInline), h.newFile("large", lazyInline+1), h.newFile("temporary", 1)
	h.newFile("open", 1)
	for _, ino := range []meta.Ino{small, large, temporary} {
		h.step(CloseFile{Ino: ino})
	}
	h.wantResult(h.request(&meta.Unlink{Parent: sharedDir, Name: "temporary"}))
	h.advance(logDelay)
	var written []meta.Ino
	for _, r := range h.records() {
		if w, ok := r.Op.(*meta.Write); ok {
			written = append(written, w.Ino)
		}
	}
	if got := one(h, written, "writes"); got != small {
		t.Errorf("the data of inode %d was sent, want that of %d", got, small)
	}
}

func TestRemovalSaysThatItsInodeIsForgotten(t *testing.T) {
	forget := func(h *harness, ino meta.Ino) { h.step(Forget{Ino: ino, N: 1}) }
	nothing := func(*harness, meta.Ino) {}
	for name, c := range map[string]struct {
		version       meta.ClusterVersion
		before, after func(*harness, meta.Ino)
		want          bool
	}{
		"forgotten":     {meta.ClusterV5, nothing, forget, true},
		"older servers": {meta.ClusterV4, nothing, forget, false},
		"referenced":    {meta.ClusterV5, nothing, nothing, false},
		"changed later": {meta.ClusterV5, nothing, func(h *harness, ino meta.Ino) {
			h.wantResult(h.request(&meta.SetAttr{Ino: ino, Set: meta.SetMode, Mode: 0o600}))
			forget(h, ino)
		}, false},
		"another name": {meta.ClusterV5, func(h *harness, ino meta.Ino) {
			h.wantResult(h.request(&meta.Link{Ino: ino, Parent: sharedDir, Name: "link"}))
			forget(h, ino)
		}, forget, false},
		"earlier request": {meta.ClusterV5, func(h *harness, _ meta.Ino) {
			h.request(&meta.Lookup{Parent: sharedDir + 1, Name: "other"})
		}, forget, false},
	} {
		t.Run(name, func(t *testing.T) {
			h := sharing(t, c.version)
			ino := h.wantResult(h.request(createIn(sharedDir, "file"))).(*meta.EntryResult).Attr.Ino
			c.before(h, ino)
			h.wantResult(h.request(&meta.Unlink{Parent: sharedDir, Name: "file"}))
			c.after(h, ino)
			h.advance(logDelay)
			var removals []meta.LogRecord
			for _, r := range h.records() {
				if r.Op.Kind() == meta.KindUnlink {
					removals = append(removals, r)
				}
			}
			if got := one(h, removals, "removals").Forgotten; (got == ino) != c.want {
				t.Errorf("forgotten: %d, want inode %d: %t", got, ino, c.want)
			}
		})
	}
}

func TestDataFollowsItsFileCloselyInALargeBatch(t *testing.T) {
	h := sharing(t, meta.ClusterV5)
	for i := range 3 * newFileRecords {
		h.step(CloseFile{Ino: h.newFile(fmt.Sprint(i), 1)})
	}
	h.advance(logDelay)
	if first := slices.IndexFunc(h.records(), func(r meta.LogRecord) bool { return r.Op.Kind() == meta.KindWrite }); first != 2*newFileRecords {
		t.Errorf("the first write is record %d, want %d", first, 2*newFileRecords)
	}
}
