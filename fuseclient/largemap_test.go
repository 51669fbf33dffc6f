package fuseclient_test

import (
	"strings"
	"testing"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// The inline extents of this file add up to more than one message can carry.
func TestExtentMapLargerThanAMessage(t *testing.T) {
	need.Time(t)
	const pieces = 600
	c := newCluster(t, 1, 1)
	c.createDrive("demo", 0)
	a, b := c.open("a", "demo", "/"), c.open("b", "demo", "/")
	ino := create(t, a, a.Root().Ino, "f").Ino
	do[*meta.AttrResult](t, a, &meta.SetAttr{Ino: ino, Set: meta.SetSize, Size: pieces << 20})
	var want strings.Builder
	for i := range pieces {
		piece := strings.Repeat(string(rune('a'+i%26)), meta.MaxInline)
		do[*meta.AttrResult](t, a, core.WriteFile{Ino: ino, Off: uint64(want.Len()), Data: []byte(piece), Sync: true})
		want.WriteString(piece)
	}
	do[*meta.EntryResult](t, b, &meta.Lookup{Parent: b.Root().Ino, Name: "f"})
	if read(t, b, ino, 0, uint32(want.Len())) != want.String() {
		t.Error("wrong content")
	}
}
