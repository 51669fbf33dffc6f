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
