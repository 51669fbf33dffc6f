package server

import (
	"context"
	"sync"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// feedKept is how many events of a drive are kept for those who follow it.
const feedKept = 16 << 10

// feed answers those who follow the drives of one group.
type feed struct {
	group  stateMachine
	places places
}

// next answers when something has changed in the subtree. Without a cursor it returns the first one.
func (f *feed) next(ctx context.Context, q meta.FeedCall) (r *meta.FeedReply, err error) {
	err = f.group.poll(ctx, func() (bool, error) {
		if r, err = f.read(ctx, &q); err != nil || q.Cursor == 0 {
			return true, err
		}
		q.Cursor = r.Cursor
		return len(r.Changes) > 0, nil
	})
	return r, err
}

// read returns what has changed until now, and keeps the feed turned on.
func (f *feed) read(ctx context.Context, q *meta.FeedCall) (r *meta.FeedReply, err error) {
	for {
		var stale bool
		err = f.group.view(func(v kv.View) (err error) {
			r, stale, err = state.ReadFeed(v, q, &f.places)
			return err
		})
		if err == nil && stale {
			_, err = f.group.submit(ctx, &state.Follow{Drive: q.Drive, Keep: feedKept})
		}
		if err != nil || !stale || q.Cursor != 0 { // a first cursor must be one of a feed that is written
			return r, err
		}
	}
}

// checkReader refuses a call whose token does not allow it to read the subtree.
func (f *feed) checkReader(ctx context.Context, g *guard, q *meta.FeedCall) error {
	if err := f.group.confirmTerm(ctx, 0); err != nil {
		return err
	}
	return f.group.view(func(v kv.View) error {
		k, err := g.checkToken(&meta.Capability{Drive: q.Drive, Path: q.Path, Mode: meta.ReadOnly, Token: []byte(q.Token)})
		if err != nil {
			return err
		}
		facts := factsOf(&k)
		if err := state.CheckRevoked(v, q.Drive, &facts); err != nil || q.Cursor == 0 {
			return err
		}
		// The caller chooses Root, so it must still be what the token's path names.
		now, _, err := state.ReadFeed(v, &meta.FeedCall{Drive: q.Drive, Path: q.Path}, &f.places)
		if err == nil && now.Root != q.Root {
			err = errs.E("feed", errs.Range, q.Path+" is another directory now", nil)
		}
		return err
	})
}

// nextWithToken is next for a caller without the cluster key.
func (f *feed) nextWithToken(ctx context.Context, g *guard, q *meta.FeedCall) (*meta.FeedReply, error) {
	if err := f.checkReader(ctx, g, q); err != nil {
		return nil, err
	}
	r, err := f.next(ctx, *q)
	if err == nil && len(r.Changes) > 0 {
		err = f.checkReader(ctx, g, q) // the call may have waited
	}
	return r, err
}

// maxPlaces bounds the places that are remembered, about 100 bytes each.
const maxPlaces = 64 << 10

// places implements state.Places.
type places struct {
	mu    sync.Mutex // guards known; leaf
	known map[placeKey]placeName
}

type placeKey struct {
	drive meta.DriveID
	ino   meta.Ino
}

type placeName struct {
	dir  meta.Ino
	name string
}

// Get implements state.Places.
func (p *places) Get(drive meta.DriveID, ino meta.Ino) (meta.Ino, string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	at := p.known[placeKey{drive, ino}]
	return at.dir, at.name
}

// Put implements state.Places.
func (p *places) Put(drive meta.DriveID, ino, dir meta.Ino, name string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.known == nil || len(p.known) >= maxPlaces {
		p.known = map[placeKey]placeName{}
	}
	p.known[placeKey{drive, ino}] = placeName{dir, name}
}
