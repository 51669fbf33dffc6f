//go:build linux

package kernel

import (
	"slices"
	"sync"

	"agentdrive/metaserver/meta"
)

// openDirs counts the handles of directories. It lacks those that a previous daemon opened.
type openDirs struct {
	mu sync.Mutex // guards m; leaf
	m  map[meta.Ino]int
}

func (o *openDirs) add(dir meta.Ino, delta int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.m == nil {
		o.m = map[meta.Ino]int{}
	}
	if o.m[dir] += delta; o.m[dir] <= 0 {
		delete(o.m, dir)
	}
}

func (o *openDirs) has(dir meta.Ino) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.m[dir] > 0
}

func (o *openDirs) nodes() (dirs []uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for dir := range o.m {
		dirs = append(dirs, uint64(dir))
	}
	return dirs
}

func (t *nodeTable) isDir(id uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.m[id] != nil && t.m[id].dir
}

// usedDirs returns a use for each directory among files that is open or a working directory.
func (c *conn) usedDirs(files []meta.Ino) (uses []meta.FileUse) {
	working := sync.OnceValue(func() []*workDir { return workDirs(c.self.dev) })
	for _, ino := range files {
		isIt := func(w *workDir) bool { return w.ino == ino }
		if c.nodes.isDir(uint64(ino)) && (c.openDirs.has(ino) || slices.ContainsFunc(working(), isIt)) {
			uses = append(uses, meta.FileUse{Ino: ino, Kind: meta.UseWriting})
		}
	}
	return uses
}
