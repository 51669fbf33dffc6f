package drive

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"sync"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

const (
	// resumeWindow is how long a merge runs, and its result is kept, while no client waits for it.
	resumeWindow = 10 * time.Minute
	// maxKeptMerges bounds the results in memory. Beyond it, and after a restart, the receipts of the metadata servers recognize a repetition.
	maxKeptMerges = 1024
)

// mergeKey is the key that a client has chosen for a merge, update, undo, restore or rollback.
type mergeKey struct{ workspace, account, key string }

func newMergeKey(who identity.Principal, key string) mergeKey {
	return mergeKey{who.Workspace, who.ID, key}
}

// mergeOnce is runOnce for a route. It compares requests as they were sent, because a time such as "5m" gives another call each time.
func (s *Service) mergeOnce(ctx context.Context, req *api.Request, r *resource, run mergeFunc) (meta.MergeReply, error) {
	body, err := json.Marshal(req.Body)
	if err != nil {
		return meta.MergeReply{}, err
	}
	key := newMergeKey(req.Principal, req.HTTP.Header.Get("Idempotency-Key"))
	return s.merges.runOnce(ctx, key, fmt.Sprintf("%d %s %s", s.info(r).ID, req.HTTP.URL.Path, body), run)
}

// keyedMerges runs merges apart from the connections of their clients. The zero value is ready.
type keyedMerges struct {
	mu  sync.Mutex // guards all, and the fields waiters and expiry of its values; leaf
	all map[mergeKey]*keyedMerge
}

type keyedMerge struct {
	request uint64
	cancel  context.CancelFunc
	waiters int
	expiry  *time.Timer

	done  chan struct{} // closed when reply and err are set
	reply meta.MergeReply
	err   error
}

// mergeFunc makes a call. request is the same for each repetition, or 0 if the call has no key.
type mergeFunc func(ctx context.Context, request uint64) (meta.MergeReply, error)

// runOnce starts an authorized call, or waits for the call that has the same key. A call without a key ends with ctx.
func (k *keyedMerges) runOnce(ctx context.Context, key mergeKey, call string, run mergeFunc) (meta.MergeReply, error) {
	if key.key == "" {
		return run(ctx, 0)
	}
	digest := sha256.Sum256(fmt.Appendf(nil, "%q %s", key, call))
	request := binary.BigEndian.Uint64(digest[:]) | 1
	m := k.join(ctx, key, request, run)
	defer k.leave(key, m)
	if m.request != request {
		return meta.MergeReply{}, errs.Invalidf("this Idempotency-Key belongs to another request; use a new key")
	}
	select {
	case <-m.done:
		return m.reply, m.err
	case <-ctx.Done():
		return meta.MergeReply{}, errs.E("", errs.Canceled, "", ctx.Err())
	}
}

func (k *keyedMerges) join(ctx context.Context, key mergeKey, request uint64, run mergeFunc) *keyedMerge {
	k.mu.Lock()
	defer k.mu.Unlock()
	m := k.all[key]
	if m == nil {
		ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
		m = &keyedMerge{request: request, cancel: cancel, done: make(chan struct{})}
		m.expiry = time.AfterFunc(resumeWindow, func() { k.forget(key, m) })
		if k.all == nil {
			k.all = map[mergeKey]*keyedMerge{}
		}
		k.all[key] = m
		full := len(k.all) > maxKeptMerges
		go func() {
			defer close(m.done)
			if m.reply, m.err = run(ctx, request); m.err != nil || !m.reply.Applied || full {
				k.forget(key, m)
			}
		}()
	}
	m.waiters++
	m.expiry.Stop()
	return m
}

func (k *keyedMerges) leave(key mergeKey, m *keyedMerge) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if m.waiters--; m.waiters == 0 && k.all[key] == m {
		m.expiry.Reset(resumeWindow)
	}
}

// forget stops the merge with a key, if that merge is only, or if only is nil.
func (k *keyedMerges) forget(key mergeKey, only *keyedMerge) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if m := k.all[key]; m != nil && (only == nil || only == m) {
		m.cancel()
		m.expiry.Stop()
		delete(k.all, key)
	}
}
