package kernel

import (
	"testing"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/nsmount/nstest"
	"agentdrive/metaserver/meta"
)

// pathFS answers every PathOf with one path.
type pathFS struct {
	*memFS
	names []string
}

func (fs pathFS) Do(call *Call, op any) core.Answer {
	if _, ok := op.(*meta.PathOf); ok {
		return core.Answer{Result: &meta.NamesResult{Names: fs.names}}
	}
	return fs.memFS.Do(call, op)
}

// A sandbox's mount has no mount point on the host, so the daemon enters it
// through the sandbox's processes.
func TestSandboxFollowsRename(t *testing.T) {
	if !kernelAtLeast(6, 12) {
		t.Skip("needs id-mapped FUSE mounts")
	}
	box, fs := nstest.Start(t), newMemFS()
	d := intoSandbox(t, box, pathFS{fs, []string{"new", "src"}}, false, nil)
	box.Must("mkdir -p /mnt/drive/old/src && cd /mnt/drive/old/src")
	r, err := fs.execRemote(&meta.Rename{OldParent: meta.RootIno, OldName: "old", NewParent: meta.RootIno, NewName: "new"})
	must(t, err)
	d.conn.Moved(r.(*meta.AttrResult).Attr.Ino)
	until(t, "the working directory follows", func() bool {
		return box.Must("readlink /proc/self/cwd") == "/mnt/drive/new/src"
	})
}

// After an epoch, a lookup of a working directory makes getcwd fail until it is
// answered. So the daemon must not look up one whose path is right.
func TestUnmovedWorkDirIsLeftAlone(t *testing.T) {
	if !HasIncEpoch() {
		t.Skip("needs Linux 6.16")
	}
	box, fs := nstest.Start(t), newMemFS()
	d := intoSandbox(t, box, pathFS{fs, []string{"old", "src"}}, false, nil)
	box.Must("mkdir -p /mnt/drive/old/src && cd /mnt/drive/old/src")
	lookups := func() int {
		fs.mu.Lock()
		defer fs.mu.Unlock()
		return fs.counts["lookup src"]
	}
	before := lookups()
	d.conn.newEpoch()
	dirs := workDirs(d.conn.self.dev)
	if len(dirs) != 1 {
		t.Fatalf("found %d working directories, want one", len(dirs))
	}
	must(t, d.conn.lookUpNewPath(dirs[0], map[meta.Ino]bool{0: true}))
	if n := lookups() - before; n != 0 {
		t.Errorf("looked it up %d times", n)
	}
}
