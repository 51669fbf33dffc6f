//go:build linux

package sharedpages

import (
	"cmp"
	"crypto/sha256"
	"slices"
	"sync"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// contentKey is equal for the files that may use one content file.
type contentKey [sha256.Size]byte

// fileVersion identifies the content of one inode. Compaction and a new mtime keep it, and a rollback advances it.
type fileVersion struct{ Data, Size uint64 }

func versionOf(a *meta.Attr) fileVersion { return fileVersion{a.DataVersion, a.Size} }

// contentFile is a file of the content mount. It has no session, and reads through those of its shares.
type contentFile struct {
	pages *Pages
	ino   meta.Ino
	keys  []contentKey
	// A live file follows the changes of one inode. Any other has fixed content, which many drives can have.
	live    bool
	first   meta.Attr   // of the inode for which it was created
	resized fileVersion // the last one whose size the kernel was given
	shares  []*share
	lookups uint64

	recalling     int    // invalidations in progress that the end of a share's lease waits for
	recalled      uint64 // how often that number has returned to 0
	unleasedReads uint64
	inherited     bool // it may have pages from the previous daemon
}

// attr returns the attributes of the content file, given those of a share's inode.
func (f *contentFile) attr(of *meta.Attr) meta.Attr {
	a := meta.Attr{Ino: f.ino, Mode: meta.ModeRegular | 0o444, Nlink: 1, Size: of.Size}
	if f.live {
		a.Mtime, a.Ctime = of.Mtime, of.Ctime
	}
	return a
}

// dropPages invalidates the file. The caller holds mu, and done is called with mu held.
func (f *contentFile) dropPages(done func()) {
	f.pages.mount.Invalidate([]core.Inval{{Ino: f.ino}}, func() {
		f.pages.mu.Lock()
		defer f.pages.mu.Unlock()
		f.inherited = false
		done()
	})
}

// recall is dropPages for a share whose lease ends. It repeats the invalidation if pages were read meanwhile (C6).
func (f *contentFile) recall(repeats int, done func()) {
	f.recalling++
	reads := f.unleasedReads
	f.dropPages(func() {
		if f.unleasedReads != reads && repeats > 0 {
			f.recall(repeats-1, done)
		} else {
			done()
		}
		if f.recalling--; f.recalling == 0 {
			f.recalled++
		}
	})
}

// removeIfUnused forgets a file that the kernel has evicted. The caller holds mu.
func (f *contentFile) removeIfUnused() {
	if f.lookups == 0 && len(f.shares) == 0 {
		delete(f.pages.files, f.ino)
		f.unlist()
	}
}

// maxKeys bounds the keys of a content file, because each fork that touches the file adds a key.
const maxKeys = 64

// list lets further shares find the file by a key. The caller holds mu.
func (f *contentFile) list(key contentKey) {
	if f.pages.byKey[key] != f && len(f.keys) < maxKeys {
		f.pages.byKey[key], f.keys = f, append(f.keys, key)
	}
}

// unlist keeps further shares from using the file. The caller holds mu.
func (f *contentFile) unlist() {
	for _, key := range f.keys {
		if f.pages.byKey[key] == f {
			delete(f.pages.byKey, key)
		}
	}
}

const (
	maxDropRepeats = 16
	contentPause   = 2 * time.Millisecond // between the attempts of a request
	maxAttrTimeout = 10 * time.Second     // if no share has a shorter timeout
)

// serve answers a *meta.GetAttr or a core.ReadFile.
func (f *contentFile) serve(call Call, op any) (core.Answer, Source) {
	call.Blocks()
	var leases leaseRequests
	defer leases.cancel()
	for began := time.Now(); ; {
		r := f.newRound(op, time.Since(began))
		r.queued = leases.finished()
		var asking sync.WaitGroup
		for _, v := range r.votes {
			asking.Go(func() { v.ask(call.Cancel(), op) })
		}
		asking.Wait()
		if a, ok := r.decide(call); ok {
			return a, r.source
		}
		leases.send(r.unleased, op)
		select {
		case <-leases.answers:
			leases.pending--
		case <-time.After(contentPause + time.Since(began)/10):
		case <-call.Cancel():
			return core.Answer{Err: errs.E("kernel.content", errs.Interrupted, "", nil)}, Source{}
		}
	}
}

// round is one attempt to find an answer that is right for every share of a content file.
type round struct {
	file     *contentFile
	votes    []*vote
	began    time.Time
	waited   time.Duration // in earlier rounds
	inRecall bool          // a recall was in progress at the start
	recalled uint64
	queued   bool // the READ's leaseRequests had been answered at the start
	direct   bool // the answer fills no pages

	source   Source   // of the answer, if that is a plan
	unleased []Source // if there is no answer, the shares that have to ask for a lease
}

// newRound asks all shares for attributes. For data, one of those with a lease is enough.
func (f *contentFile) newRound(op any, waited time.Duration) *round {
	f.pages.mu.Lock()
	defer f.pages.mu.Unlock()
	read, isRead := op.(core.ReadFile)
	r := &round{file: f, began: time.Now(), waited: waited, inRecall: f.recalling > 0, recalled: f.recalled, direct: !isRead || read.Direct}
	source := f.leastLimited()
	for _, s := range f.shares {
		if !isRead || !s.leased || s == source || waited >= contentPause {
			r.votes = append(r.votes, s.newVote())
		}
	}
	return r
}

// count records the votes. It returns the one with the oldest version, which all sessions were allowed to read,
// and the shortest timeout. ok is false if the round has to be repeated.
func (r *round) count() (source *vote, timeout core.Time, ok bool, err error) {
	f, timeout := r.file, core.Time(maxAttrTimeout)
	for _, v := range r.votes {
		s := v.share
		if !slices.Contains(f.shares, s) || v.session != s.sharer.session {
			return nil, 0, false, nil
		}
		v.record()
		switch {
		case v.Err != nil && !s.denied:
			return nil, 0, true, v.Err
		case v.Err != nil || v.changed:
			err = cmp.Or(err, v.Err)
			continue
		case source == nil || f.live && v.attr.DataVersion < source.attr.DataVersion:
			source = v
		}
		if !s.unlinked {
			timeout = min(timeout, v.Cache.Attr)
		}
	}
	return source, timeout, source != nil || len(r.votes) == len(f.shares), cmp.Or(err, errContentChanged)
}

var errContentChanged error = errs.E("kernel.content", errs.Stale, "a file with shared pages has changed", nil)

// decide answers the call, unless another round is needed.
func (r *round) decide(call Call) (a core.Answer, ok bool) {
	f := r.file
	f.pages.mu.Lock()
	defer f.pages.mu.Unlock()
	source, timeout, ok, err := r.count()
	if source == nil {
		return core.Answer{Err: err}, ok
	}
	version := versionOf(source.attr)
	var excluded []*share
	var needed []Source
	leases := 0
	for _, s := range f.shares {
		differs := f.live && s.Version != version
		switch asked := slices.ContainsFunc(r.votes, func(v *vote) bool { return v.share == s }); {
		case s.changed || differs && (s.denied || s.Unmounted):
			excluded = append(excluded, s)
		case s.leased && differs, !asked && (!s.leased || source.plan == nil):
			return a, false
		case s.leased:
			leases++
		case !s.denied && !s.unlinked:
			needed = append(needed, Source{s.sharer.session, s})
		}
	}
	if len(excluded) > 0 {
		return core.Answer{Err: errContentChanged}, !f.evict(excluded)
	}
	keep := len(needed) == 0 || f.live && leases > 0
	// Nothing changes before a recall is acknowledged, and the recall may be waiting for the pages of this READ.
	recalled := r.inRecall && r.recalled == f.recalled && r.waited >= contentPause
	if r.direct && f.inherited {
		return a, false
	}
	if !r.direct && !keep && !recalled && source.attr.Nlink > 0 && !r.queued {
		if f.recalling == 0 { // a request would only make the recall repeat its invalidation
			r.unleased = needed
		}
		return a, false
	}
	if source.plan == nil {
		a = core.Answer{Result: &meta.AttrResult{Attr: f.attr(source.attr)}, Cache: core.Cache{Attr: timeout - core.Time(time.Since(r.began))}}
	} else {
		a.Result, source.plan.Keep, r.source = source.plan, keep, Source{source.session, source.share}
	}
	if !keep && !r.direct {
		f.unleasedReads++
	}
	call.Answered(&a, false)
	return a, true
}

// vote is the answer of one share's session.
type vote struct {
	share   *share
	session Session // nil if the mount has ended
	before  shareState

	core.Answer
	attr    *meta.Attr
	plan    *core.FilePlan
	changed bool // the inode no longer has the fixed content
}

// newVote is called with mu held.
func (s *share) newVote() *vote {
	return &vote{share: s, session: s.sharer.session, before: s.shareState}
}

func (v *vote) ask(cancel <-chan struct{}, op any) {
	s := v.share
	if v.session == nil {
		v.Err = errs.E("kernel.content", errs.Stale, "the mount has ended", nil)
		return
	}
	if read, ok := op.(core.ReadFile); ok {
		// Unless it is direct, a read may queue behind a writer, whose recall of another share waits for this READ.
		read.Ino, read.Direct = s.Ino, true
		op = read
	} else {
		op = &meta.GetAttr{Ino: s.Ino}
	}
	v.Answer = v.session.Do(cancel, op)
	switch r := v.Result.(type) {
	case *meta.AttrResult:
		v.attr = &r.Attr
	case *core.FilePlan:
		v.attr, v.plan = &r.Attr, r
	}
	if v.Err == nil && !s.Live && versionOf(v.attr) != v.before.Version { // a rollback may have brought the content back
		key, err := s.sharer.keyOf(v.session, cancel, v.attr, false)
		v.changed, v.Err = err == nil && key != s.Key, err
	}
}

// record updates the share. The caller holds mu.
func (v *vote) record() {
	s := v.share
	s.denied = slices.ContainsFunc([]errs.Kind{errs.Access, errs.Refused, errs.Stale, errs.NotExist}, func(k errs.Kind) bool { return errs.Is(v.Err, k) })
	current := s.invalidations == v.before.invalidations
	if !current {
		v.Cache.Attr = 0
	}
	if v.Err != nil {
		s.leased = s.leased && !s.denied
		return
	}
	v.changed = v.changed && !(current && v.before.leased) // under a lease, only compaction changes the key
	leased := !v.changed && (v.Cache.Attr > 0 || current && v.plan != nil && v.plan.Keep)
	if version := versionOf(v.attr); version != s.Version && (leased || !s.leased) && !v.changed && !s.Unmounted {
		s.Version = version
		s.save()
	}
	if leased && !s.leased && s.Locked {
		go s.renewLock()
	}
	if v.changed && !s.changed {
		s.file.dropPages(func() {}) // they were kept without a lease if it was unlinked or denied
	}
	s.changed, s.leased, s.unlinked = v.changed, s.leased || leased, !s.Live && v.attr.Nlink == 0
}
