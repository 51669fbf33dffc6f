package server

import (
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// No chunk server has the other group's blocks, as if their copies were down, moving or cold.
func TestIDsOfOtherGroupsCannotBePublished(t *testing.T) {
	w := newWorldWithGroups(t, 2)
	d, other := w.drive("demo"), meta.DriveInfo{}
	w.call(0, meta.CallCreate, &meta.DriveCall{Name: "other", Group: 2}, &other)
	published, pending := chunk.BlockID{1}, chunk.BlockID{2}
	victim := w.open(other)
	victim.write(victim.file("f"), w.placed(published, 1, 2, 3))
	w.srv.replicas.get(2).env.Publications.Begin(victim.welcome.Session, pending)
	for _, tt := range []struct {
		id      chunk.BlockID
		refusal string
	}{
		{published, "id of group 2"},
		{pending, "id of group 2"},
		{chunk.BlockID{3}.ForGroup(2), "id of group 2"},
		{chunk.BlockID{4}.ForGroup(meta.MaxGroups), "id of group 64"},
		{chunk.BlockID{5}.ForGroup(1), ""},
		{chunk.BlockID{6}, ""},
	} {
		g := w.guest(d, nil)
		g.store(tt.id, "one", 1, 2, 3)
		g.op(9, publishing(g.ino, w.placed(tt.id, 1, 2, 3)))
		if tt.refusal != "" {
			wantError(t, g.answer(), errs.Invalid, tt.refusal)
		} else if err := g.answer(); err != nil {
			t.Errorf("block %s: %v", tt.id, err)
		}
	}
}

func TestOnlyOlderMountsWaitForOtherGroups(t *testing.T) {
	w := newWorldWithGroups(t, 2)
	g := w.guest(w.drive("demo"), nil)
	named, unnamed := w.placed(chunk.BlockID{1}.ForGroup(1), 1, 2, 3), w.placed(chunk.BlockID{2}, 1, 2, 3)
	g.store(named.ID, "one", 1, 2, 3)
	g.store(unnamed.ID, "one", 1, 2, 3)
	other := w.srv.replicas.get(2)
	before := other.group.Applied()
	g.write(g.ino, named)
	if other.group.Applied() != before {
		t.Error("the other group was asked about an id that names its group")
	}
	g.write(g.ino, unnamed)
	if other.group.Applied() == before {
		t.Error("the other group was not asked about an id that names no group")
	}
}
