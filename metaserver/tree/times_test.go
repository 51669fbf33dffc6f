package tree

import (
	"testing"

	"agentdrive/metaserver/meta"
)

// Entries from before ClusterV2 must replay to the times that they gave then.
func TestTimesByClusterVersion(t *testing.T) {
	const now, future = int64(2e18), int64(4e18)
	for _, c := range []struct {
		name                 string
		version              meta.ClusterVersion
		mtime, ctime         int64
		wantMtime, wantCtime int64
	}{
		{"v1 keeps a future mtime", meta.ClusterV1, future, now - 5, future + 1, now},
		{"v1 keeps a future ctime", meta.ClusterV1, future, future, future + 1, future + 1},
		{"v2 resets a future mtime", meta.ClusterV2, future, now - 5, now, now},
		{"v2 resets a future ctime", meta.ClusterV2, future, future, now, now},
		{"v2 keeps order across clock skew", meta.ClusterV2, now + 5e9, now + 5e9, now + 5e9 + 1, now + 5e9 + 1},
	} {
		w := newWorld(t)
		w.space.Version = c.version
		apply := func(at int64, op meta.Op) {
			if _, err := w.space.Apply(w.tx, Stamp{Index: 100, Now: at}, op); err != nil {
				t.Fatal(err)
			}
		}
		f, g, d := w.make(meta.RootIno, "f", file).Ino, w.make(meta.RootIno, "g", file).Ino, w.make(meta.RootIno, "d", dir).Ino
		for ino, op := range map[meta.Ino]meta.Op{
			f: &meta.Write{Ino: f, Extents: []meta.Extent{{Len: 1, Kind: meta.ExtentInline, Inline: []byte("x")}}},
			g: &meta.SetAttr{Ino: g, Set: meta.SetSize, Size: 1},
			d: &meta.Make{Parent: d, Name: "x", Mode: file},
		} {
			apply(c.ctime, &meta.SetAttr{Ino: ino, Set: meta.SetMtime, Mtime: c.mtime})
			apply(now, op)
			if a := w.attr(ino); a.Mtime != c.wantMtime || a.Ctime != c.wantCtime {
				t.Errorf("%s: %T: mtime %d, ctime %d", c.name, op, a.Mtime, a.Ctime)
			}
		}
	}
}
