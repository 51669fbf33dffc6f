package oci

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/internal/capacity"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/pool"
	"agentdrive/internal/errs"
)

// sparePrefix begins the IDs of spares, which are not valid for a sandbox. A spare's record stays in
// the phase node.Starting, so the next process erases the spares that a crash has left.
const sparePrefix = "spare."

const fillInterval = 250 * time.Millisecond

// spares implements pool.Runtime.
type spares struct {
	*Runtime
	failures sync.Map // node.Pool to the result of its latest add

	mu      sync.Mutex
	waiting []pool.Spare[record]
}

// imageFinder is Images that can describe an image without keeping it.
type imageFinder interface {
	Find(ref string) (node.Image, string, error)
}

// KeepPools fills pools until ctx ends, and then erases their spares. It must return before Close.
func (r *Runtime) KeepPools(ctx context.Context, pools []node.Pool) error {
	if _, ok := r.cfg.Images.(imageFinder); !ok || r.cfg.GVisor || r.cfg.VM != nil {
		return errs.E("sandbox.pool", errs.Unsupported, "pools need runc and a store of images", nil)
	}
	pool.Keep(ctx, &r.spares, pools, fillInterval, r.cfg.Log)
	return pool.Fill(context.WithoutCancel(ctx), &r.spares, nil)
}

// ReadyIn counts the spares that fit a pool of KeepPools. The error says why the pool cannot be filled.
func (r *Runtime) ReadyIn(ctx context.Context, p node.Pool) (ready int, _ error) {
	template, err := r.spares.Template(ctx, p)
	if err != nil {
		return 0, err
	}
	for _, spare := range r.spares.Spares() {
		if spare.Kind == template.Kind && ready < p.Size {
			ready++
		}
	}
	if failure, _ := r.spares.failures.Load(p); failure != nil && ready < p.Size {
		return ready, failure.(error)
	}
	return ready, nil
}

// spareKind has all that a spare cannot change once it runs.
func spareKind(img node.Image, memoryMiB int) string {
	return fmt.Sprint(img.Digest, " ", memoryMiB, " ", img.WorkingDir)
}

// Spares implements pool.Runtime.
func (s *spares) Spares() []pool.Spare[record] {
	s.mu.Lock()
	list := slices.Clone(s.waiting)
	s.mu.Unlock()
	for i, spare := range list {
		if !spare.Value.alive() {
			list[i].Kind = ""
		}
	}
	return list
}

// Template implements pool.Runtime.
func (s *spares) Template(_ context.Context, p node.Pool) (pool.Template, error) {
	for _, ref := range node.ImageCandidates(p.Workspace, p.Image) {
		if img, _, err := s.cfg.Images.(imageFinder).Find(ref); !errs.Is(err, errs.NotExist) {
			return pool.Template{Kind: spareKind(img, p.MemoryMiB), Add: func(ctx context.Context) error { return s.add(ctx, p) }}, err
		}
	}
	return pool.Template{}, errNoImage(p.Image)
}

func (s *spares) add(ctx context.Context, p node.Pool) (err error) {
	defer func() { s.failures.Store(p, err) }()
	if capacity.ThisHost().Short() {
		return errs.E("sandbox.pool", errs.NoSpace, "the host is short of memory", nil)
	}
	id := sparePrefix + strings.ToLower(rand.Text())
	rec := record{ID: id, Spare: id, Phase: node.Starting, Slot: -1}
	err = s.start(ctx, node.Spec{ID: id, Name: "spare", Workspace: p.Workspace, Image: p.Image, MemoryMiB: p.MemoryMiB}, &rec)
	if err == nil { // a pool must not keep anybody from removing the image
		err = s.cfg.Images.Release(id)
	}
	if err != nil {
		return errors.Join(err, s.erase(context.WithoutCancel(ctx), id, rec))
	}
	s.put(pool.Spare[record]{Value: rec, Kind: spareKind(rec.Image, p.MemoryMiB)})
	return nil
}

// Discard implements pool.Runtime. It fails for a spare that has ended by itself, which may happen again.
func (s *spares) Discard(ctx context.Context, rec record) (err error) {
	if _, ok := s.take(func(spare pool.Spare[record]) bool { return spare.Value.ID == rec.ID }); !ok {
		return nil
	}
	if !rec.alive() {
		err = errs.E("sandbox.pool", errs.Unavailable, "a spare sandbox of "+rec.Image.Reference+" has ended", nil)
	}
	if err := s.erase(ctx, rec.ID, rec); err != nil {
		s.put(pool.Spare[record]{Value: rec}) // for the next attempt
		return err
	}
	return err
}

func (s *spares) put(spare pool.Spare[record]) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waiting = append(s.waiting, spare)
}

func (s *spares) take(matches func(pool.Spare[record]) bool) (rec record, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.IndexFunc(s.waiting, matches)
	if i >= 0 {
		rec = s.waiting[i].Value
		s.waiting = slices.Delete(s.waiting, i, i+1)
	}
	return rec, i >= 0
}

// takeSpare moves a spare to the empty directory of a new sandbox, and fills in rec. It does nothing
// if no spare fits.
func (l *launch) takeSpare(rec *record) (taken bool, err error) {
	r, s := l.r, l.spec
	if l.spare || len(s.Volumes) > 0 || s.From != nil || s.NetAdmin || s.Tun || len(l.envFileText()) >= largeEnv {
		return false, nil // runc sets up those mounts and capabilities
	}
	kind := spareKind(l.image, s.MemoryMiB)
	spare, ok := r.spares.take(func(spare pool.Spare[record]) bool { return spare.Kind == kind && spare.Value.alive() })
	if !ok {
		return false, nil
	}
	if err := moveSlot(spare.Slot, r.path(spare.ID), r.path(s.ID)); err != nil {
		r.spares.put(pool.Spare[record]{Value: spare}) // to be discarded
		return false, errs.E("sandbox.start", errs.IO, "take a sandbox from the pool", err)
	}
	r.lowers.release(spare.ID, r.cfg.Log)
	*rec = spare
	rec.ID = s.ID
	return true, nil
}

// resume is run for a spare that was taken: it applies all that the spare could not know.
func (l *launch) resume(ctx context.Context, rec record) (err error) {
	l.pid, l.born, l.upper = rec.PID, rec.Born, rec.Upper
	process, err := unix.PidfdOpen(rec.PID, 0)
	if err != nil {
		return errs.E("sandbox.start", errs.Unavailable, "the sandbox from the pool has ended", err)
	}
	defer unix.Close(process)
	if err := unix.Setns(process, unix.CLONE_NEWUTS); err != nil || !rec.alive() {
		return errs.E("sandbox.start", errs.Unavailable, "the sandbox from the pool has ended", err)
	}
	if err := unix.Unshare(unix.CLONE_FS); err != nil {
		return errs.E("sandbox.start", errs.IO, "", err)
	}
	unix.Umask(0o022) // of this thread only
	l.log, err = os.Open(fmt.Sprintf("/proc/%d/fd/2", rec.PID))
	if err := errors.Join(err, unix.Sethostname([]byte(l.spec.Name)), l.writeHostFiles(fmt.Sprintf("/proc/%d/root", rec.PID))); err != nil {
		return errs.E("sandbox.start", errs.IO, "name the sandbox", err)
	}
	if l.r.cfg.Network != nil {
		if err := l.r.cfg.Network.EnsureFirewall(); err != nil {
			return err
		}
	}
	if l.spec.Egress != nil {
		if err := l.r.replaceEgress(rec, l.spec.Egress); err != nil {
			return err
		}
	}
	env, err := l.processEnv()
	if err != nil {
		return err
	}
	conn, err := l.r.dial(ctx, rec)
	if err != nil {
		return err
	}
	defer conn.Close()
	return json.NewEncoder(conn).Encode(env) // for guest.AwaitWork
}
