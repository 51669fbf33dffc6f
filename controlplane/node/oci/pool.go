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

// warmPrefix begins the IDs of warm sandboxes, and makes them invalid for any other. Their records stay in
// the phase node.Starting, so the next process erases the warm sandboxes that a crash has left.
const warmPrefix = "spare."

const fillInterval = 250 * time.Millisecond

// warmPools implements pool.Runtime.
type warmPools struct {
	*Runtime
	failures sync.Map // node.Pool to the result of its latest add

	mu      sync.Mutex
	waiting []pool.Warm[record]
}

// imageFinder is Images that can describe an image without keeping it.
type imageFinder interface {
	Find(ref string) (node.Image, string, error)
}

// KeepPools fills pools until ctx ends, and then erases their warm sandboxes. It must return before Close.
func (r *Runtime) KeepPools(ctx context.Context, pools []node.Pool) error {
	if _, ok := r.cfg.Images.(imageFinder); !ok || r.cfg.GVisor || r.cfg.VM != nil {
		return errs.E("sandbox.pool", errs.Unsupported, "pools need runc and a store of images", nil)
	}
	pool.Keep(ctx, &r.warmPools, pools, fillInterval, r.cfg.Log)
	return pool.Fill(context.WithoutCancel(ctx), &r.warmPools, nil)
}

// ReadyIn counts the warm sandboxes that fit a pool of KeepPools. The error says why the pool cannot be filled.
func (r *Runtime) ReadyIn(ctx context.Context, p node.Pool) (ready int, _ error) {
	template, err := r.warmPools.Template(ctx, p)
	if err != nil {
		return 0, err
	}
	for _, warm := range r.warmPools.Waiting() {
		if warm.Kind == template.Kind && ready < p.Size {
			ready++
		}
	}
	if failure, _ := r.warmPools.failures.Load(p); failure != nil && ready < p.Size {
		return ready, failure.(error)
	}
	return ready, nil
}

// warmKind has the properties that a warm sandbox cannot change once it runs.
func warmKind(img node.Image, memoryMiB int) string {
	return fmt.Sprint(img.Digest, " ", memoryMiB, " ", img.WorkingDir)
}

// Waiting implements pool.Runtime.
func (s *warmPools) Waiting() []pool.Warm[record] {
	s.mu.Lock()
	list := slices.Clone(s.waiting)
	s.mu.Unlock()
	for i, warm := range list {
		if !warm.Value.alive() {
			list[i].Kind = ""
		}
	}
	return list
}

// Template implements pool.Runtime.
func (s *warmPools) Template(_ context.Context, p node.Pool) (pool.Template, error) {
	for _, ref := range node.ImageCandidates(p.Workspace, p.Image) {
		if img, _, err := s.cfg.Images.(imageFinder).Find(ref); !errs.Is(err, errs.NotExist) {
			return pool.Template{Kind: warmKind(img, p.MemoryMiB), Add: func(ctx context.Context) error { return s.add(ctx, p) }}, err
		}
	}
	return pool.Template{}, errNoImage(p.Image)
}

func (s *warmPools) add(ctx context.Context, p node.Pool) (err error) {
	defer func() { s.failures.Store(p, err) }()
	if capacity.ThisHost().Short() {
		return errs.E("sandbox.pool", errs.NoSpace, "the host is short of memory", nil)
	}
	id := warmPrefix + strings.ToLower(rand.Text())
	rec := record{ID: id, Spare: id, Phase: node.Starting, Slot: -1}
	err = s.start(ctx, node.Spec{ID: id, Name: "spare", Workspace: p.Workspace, Image: p.Image, MemoryMiB: p.MemoryMiB}, &rec)
	if err == nil { // a pool must not keep anybody from removing the image
		err = s.cfg.Images.Release(id)
	}
	if err != nil {
		return errors.Join(err, s.erase(context.WithoutCancel(ctx), id, rec))
	}
	s.put(pool.Warm[record]{Value: rec, Kind: warmKind(rec.Image, p.MemoryMiB)})
	return nil
}

// Discard implements pool.Runtime. It fails for a warm sandbox that has ended by itself, which may happen again.
func (s *warmPools) Discard(ctx context.Context, rec record) (err error) {
	if _, ok := s.take(func(warm pool.Warm[record]) bool { return warm.Value.ID == rec.ID }); !ok {
		return nil
	}
	if !rec.alive() {
		err = errs.E("sandbox.pool", errs.Unavailable, "a warm sandbox of "+rec.Image.Reference+" has ended", nil)
	}
	if err := s.erase(ctx, rec.ID, rec); err != nil {
		s.put(pool.Warm[record]{Value: rec}) // for the next attempt
		return err
	}
	return err
}

func (s *warmPools) put(warm pool.Warm[record]) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waiting = append(s.waiting, warm)
}

func (s *warmPools) take(matches func(pool.Warm[record]) bool) (rec record, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.IndexFunc(s.waiting, matches)
	if i >= 0 {
		rec = s.waiting[i].Value
		s.waiting = slices.Delete(s.waiting, i, i+1)
	}
	return rec, i >= 0
}

// takeWarm moves a warm sandbox to the empty directory of a new sandbox, and fills in rec. It does nothing
// if no warm sandbox fits.
func (l *launch) takeWarm(rec *record) (taken bool, err error) {
	r, s := l.r, l.spec
	if l.warm || len(s.Volumes) > 0 || s.From != nil || s.NetAdmin || s.Tun || s.Nested() || len(l.envFileText()) >= largeEnv {
		return false, nil // runc sets up those mounts and capabilities
	}
	kind := warmKind(l.image, s.MemoryMiB)
	warm, ok := r.warmPools.take(func(warm pool.Warm[record]) bool { return warm.Kind == kind && warm.Value.alive() })
	if !ok {
		return false, nil
	}
	if err := moveSlot(warm.Slot, r.path(warm.ID), r.path(s.ID)); err != nil {
		r.warmPools.put(pool.Warm[record]{Value: warm}) // to be discarded
		return false, errs.E("sandbox.start", errs.IO, "take a sandbox from the pool", err)
	}
	r.lowers.release(warm.ID, r.cfg.Log)
	*rec = warm
	rec.ID = s.ID
	return true, nil
}

// resume is run for a warm sandbox that was taken: it applies the settings that the pool could not know.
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
