package maintenance

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Worker is one goroutine's access to its group and to the chunk servers. It is not
// safe for concurrent use.
type Worker struct {
	*Env
	// Map is the cluster map as of the last RefreshMap.
	Map meta.MapReply

	up         map[chunk.ServerID]error  // servers asked in this pass: nil if they answered
	announced  map[chunk.ServerID]uint64 // the last term in which announce succeeded
	progressed bool                      // the last pass restored copies or deleted a full batch
}

// NewWorker returns a worker whose Map is empty.
func NewWorker(env *Env) *Worker {
	return &Worker{Env: env, up: map[chunk.ServerID]error{}, announced: map[chunk.ServerID]uint64{}}
}

// BeginPass refreshes the map, and forgets which chunk servers did not answer.
func (m *Worker) BeginPass(ctx context.Context, fresh bool) error {
	m.up = map[chunk.ServerID]error{}
	return m.RefreshMap(ctx, fresh)
}

// RefreshMap reads the cluster map: from the leader of group 0 if it must be
// fresh, else from this server's copy.
func (m *Worker) RefreshMap(ctx context.Context, fresh bool) error {
	r, err := m.Cluster.Map(ctx, fresh)
	if err != nil {
		return err
	}
	m.Map = *r
	addrs := map[chunk.ServerID]string{}
	for _, c := range r.ChunkServers {
		addrs[c.ID] = c.Address
	}
	return m.Chunks.Set(addrs)
}

// Ask makes a call of a chunk server. One that does not even tell its status
// is left alone for the rest of the pass, so that it does not hold up the
// others; kind errs.Unavailable.
func (m *Worker) Ask(ctx context.Context, id chunk.ServerID, fn func(context.Context, *chunkclient.Client) error) error {
	c, err := m.Chunks.Client(id)
	if err != nil {
		return err
	}
	why, known := m.up[id]
	if !known {
		ctx, cancel := context.WithTimeout(ctx, statusTimeout)
		_, why = c.Status(ctx)
		cancel()
		if errs.Is(why, errs.Timeout) {
			why = errs.E("chunks.Ask", errs.Unavailable, fmt.Sprintf("chunk server %d does not answer", id), why)
		}
		m.up[id] = why
	}
	if why != nil {
		return why
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return fn(ctx, c)
}

// Away reports whether err means that a server will be asked again later.
func Away(err error) bool { return errs.Is(err, errs.Unavailable) || errs.Is(err, errs.Timeout) }

// ignoring returns err without those of its joined errors that match. The kind of a joined
// error is that of the first, which says nothing about the others.
func ignoring(err error, match func(error) bool) error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		var rest []error
		for _, err := range joined.Unwrap() {
			rest = append(rest, ignoring(err, match))
		}
		return errors.Join(rest...)
	}
	if match(err) {
		return nil
	}
	return err
}

// Grant returns a grant for all blocks, valid for a call and the calls that it causes.
func (m *Worker) Grant(rights uint8) chunk.Grant {
	g := chunk.Grant{Cluster: m.ClusterID, Owner: chunk.Owner{Group: m.ID}, Rights: rights}
	g.SetFormation(m.Map.Formation)
	g.Expires = m.Clock.Now().Add(serverGrantTTL).Unix()
	g.Sign(m.Key)
	return g
}

const serverGrantTTL = 10 * time.Minute

// call is ask for concurrent use, with its own timeout.
func (m *Worker) call(ctx context.Context, id chunk.ServerID, timeout time.Duration, fn func(context.Context, *chunkclient.Client) error) error {
	c, err := m.Chunks.Client(id)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return fn(ctx, c)
}

// Probe asks all chunk servers at once, and returns the status of those that answer.
func (m *Worker) Probe(ctx context.Context) map[chunk.ServerID]chunk.Status {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	answers := map[chunk.ServerID]chunk.Status{}
	for _, s := range m.Map.ChunkServers {
		wg.Go(func() {
			c, err := m.Chunks.Client(s.ID)
			if err != nil {
				return
			}
			if status, err := c.Status(ctx); err == nil {
				mu.Lock()
				defer mu.Unlock()
				answers[s.ID] = status
			}
		})
	}
	wg.Wait()
	return answers
}

func (m *Worker) findMissing(ctx context.Context, server chunk.ServerID, ids []chunk.BlockID) (missing []meta.BlockCopy, err error) {
	if len(ids) == 0 {
		return nil, nil
	}
	err = m.Ask(ctx, server, func(ctx context.Context, c *chunkclient.Client) error {
		has, err := c.Has(ctx, m.Grant(chunk.RightRead|chunk.RightWrite), ids)
		for i, stored := range has {
			if !stored {
				missing = append(missing, meta.BlockCopy{ID: ids[i], Server: server})
			}
		}
		return err
	})
	return missing, err
}
