package procfs

import (
	"math"
	"os"
	"testing"
	"testing/fstest"
)

func TestCgroup(t *testing.T) {
	root, files := t.TempDir(), fstest.MapFS{}
	for name, text := range map[string]string{
		"pod/memory.max": "100", "pod/box/memory.max": "max", "pod/box/cgroup.freeze": "1", "pod/cgroup.freeze": "0",
		"memory/old/memory.limit_in_bytes": "200", "unified/old/cgroup.freeze": "1",
	} {
		files[name] = &fstest.MapFile{Data: []byte(text + "\n")}
	}
	if err := os.CopyFS(root, files); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		group  Cgroup
		limit  int
		frozen bool
	}{
		{Cgroup{}, math.MaxInt, false},
		{Cgroup{root, "/gone", ""}, math.MaxInt, false},
		{Cgroup{root, "/pod", ""}, 100, false},
		{Cgroup{root, "/pod/box", ""}, 100, true},
		{Cgroup{root, "/old", "/old"}, 200, true},
	} {
		if limit, frozen := c.group.MemoryLimit(), c.group.Frozen(); limit != c.limit || frozen != c.frozen {
			t.Errorf("%+v has the limit %d, frozen: %t", c.group, limit, frozen)
		}
	}
}
