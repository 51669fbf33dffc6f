package history

import (
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// maxCachedDrives bounds a Cache to some tens of MiB.
const maxCachedDrives = 128

// Cache keeps the Recorders of one replica between Raft entries, so that they need not read their
// recent pages and paths again. Replicas have different caches, so no result may depend on the cache.
// The zero value is empty, and a nil Cache holds nothing.
type Cache struct {
	names tree.NameCache
	idle  map[meta.DriveID]idleRecorder
}

// idleRecorder is a Recorder between entries. Its memory matches the store as long as the stored head
// record equals written. Anything else that changes the history, such as a merge or an installed
// Raft snapshot, raises the head record's Revision, and the Recorder is then discarded.
type idleRecorder struct {
	*Recorder
	written Timeline
}

// Recorder is NewRecorder, but reuses the drive's idle Recorder if that is still valid. Pass the result to Release.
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

// Release flushes a Recorder, and keeps it for the next entry.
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
