package timeline

import (
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// maxCachedDrives bounds a Cache to some tens of MiB.
const maxCachedDrives = 128

// Cache keeps the Recorders of one replica between entries, which saves reading again what they
// have written. No result depends on it. The zero value is empty, and a nil Cache holds nothing.
type Cache struct {
	names tree.NameCache
	idle  map[meta.DriveID]idleRecorder
}

// idleRecorder knows the store as long as the drive's head record is the one that it has written.
type idleRecorder struct {
	*Recorder
	written Timeline
}

// Recorder is NewRecorder, for one that Release will get.
func (c *Cache) Recorder(tx kv.Tx, t *Timeline, now int64) *Recorder {
	if c == nil {
		return NewRecorder(tx, t, now, nil)
	}
	idle := c.idle[t.Drive]
	delete(c.idle, t.Drive)
	if idle.written != *t {
		return NewRecorder(tx, t, now, &c.names)
	}
	r := idle.Recorder
	r.tx, r.now = tx, max(now, t.Changed, t.Began)
	r.paths.Resume(tx)
	return r
}

// Release flushes a Recorder, and keeps it.
func (c *Cache) Release(r *Recorder) error {
	if err := r.Flush(); err != nil || c == nil {
		return err
	}
	if c.idle == nil || len(c.idle) >= maxCachedDrives {
		c.idle = map[meta.DriveID]idleRecorder{}
	}
	r.tx = nil
	r.paths.Suspend()
	c.idle[r.Drive] = idleRecorder{r, *r.Timeline}
	return nil
}
