package kernel

import (
	"strconv"
	"sync"
	"testing"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/nsmount/nstest"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// pathFS answers PathOf with the paths that a test has set.
type pathFS struct {
	*memFS
	paths *sync.Map // names by inode
}

// setPath gives the servers' path of the directory that the sandbox sees at local.
func (fs pathFS) setPath(t *testing.T, box *nstest.Sandbox, local string, names ...string) {
	ino, err := strconv.ParseUint(box.Must("stat -c %i "+local), 10, 64)
	must(t, err)
	fs.paths.Store(meta.Ino(ino), names)
}

func (fs pathFS) Do(call *Call, op any) core.Answer {
	if o, ok := op.(*meta.PathOf); ok {
		path, _ := fs.paths.Load(o.Dir)
		names, _ := path.([]string)
		return core.Answer{Result: &meta.NamesResult{Names: names}}
	}
	return fs.memFS.Do(call, op)
}

// A sandbox's mount has no mount point on the host, so the daemon enters it
// through the sandbox's processes.
func TestSandboxFollowsRename(t *testing.T) {
	need.Linux(t, 6, 12)
	box, fs := nstest.Start(t), pathFS{newMemFS(), new(sync.Map)}
	d := intoSandbox(t, box, fs, false, nil)
	box.Must("mkdir -p /mnt/drive/old/src && cd /mnt/drive/old/src")
	fs.setPath(t, box, ".", "new", "src")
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
	need.Linux(t, 6, 16)
	box, fs := nstest.Start(t), pathFS{newMemFS(), new(sync.Map)}
	d := intoSandbox(t, box, fs, false, nil)
	box.Must("mkdir -p /mnt/drive/old/src && cd /mnt/drive/old/src")
	fs.setPath(t, box, ".", "old", "src")
	fs.setPath(t, box, "..", "old")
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

	// The same path is not enough: another directory has taken the parent's name.
	fs.setPath(t, box, "..", "elsewhere")
	must(t, d.conn.lookUpNewPath(dirs[0], map[meta.Ino]bool{0: true}))
	if lookups() == before {
		t.Error("did not look it up below a replaced parent")
	}
}
