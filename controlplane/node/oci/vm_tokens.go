package oci

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node/internal/qemu"
	"agentdrive/controlplane/node/internal/vminit"
	"agentdrive/fuseclient/mounter"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

const revokeTimeout = 30 * time.Second

// guestTokens keeps track of the drive tokens that guests have seen, and revokes them when
// a guest ends or its memory is copied. Revoking also ends their sessions.
//
// Each token belongs to a generation, which is the value of its meta.LabelUntrusted. The file
// tokens/ID.json lists a sandbox's tokens until they are revoked, and is guarded by Runtime.begin.
// A token stays valid only while a running or hibernated machine has its generation in its record.
type guestTokens struct {
	r    *Runtime
	ctx  context.Context // of work
	stop context.CancelFunc
	work sync.WaitGroup
}

func newGuestTokens(r *Runtime) *guestTokens {
	t := &guestTokens{r: r}
	t.ctx, t.stop = context.WithCancel(context.Background())
	return t
}

// resume takes up the work of the previous process.
func (t *guestTokens) resume() error {
	ids, err := t.r.ids()
	for _, id := range ids {
		if rec, err := t.r.read(id); err == nil && rec.VM != nil && rec.alive() {
			t.watch(rec)
		}
	}
	files, _ := os.ReadDir(t.dir()) // missing until the first token
	for _, file := range files {
		if id, ok := strings.CutSuffix(file.Name(), ".json"); ok {
			t.revokeSoon(id)
		}
	}
	return err
}

func (t *guestTokens) close() {
	t.stop()
	t.work.Wait()
}

// generations lists those that a guest may be using, the newest last.
func (m *machine) generations() []string {
	if len(m.Generations) == 0 {
		return []string{"true"} // as earlier releases set the label
	}
	return m.Generations
}

func generationOf(c capability.Claims) string { return c.Labels[meta.LabelUntrusted] }

// inGeneration keeps everything else that a revocation matches, including the time of issue.
func inGeneration(c capability.Claims, generation string) capability.Claims {
	labels := map[string]string{}
	maps.Copy(labels, c.Labels)
	labels[meta.LabelUntrusted] = generation
	c.Labels = labels
	return c
}

// withToken keeps only the latest of equivalent tokens.
func withToken(list []capability.Claims, c capability.Claims) []capability.Claims {
	return append(slices.DeleteFunc(list, func(old capability.Claims) bool {
		return sameRevocation(old, c) && old.Path == c.Path && old.Mode == c.Mode
	}), c)
}

func sameRevocation(a, b capability.Claims) bool {
	return a.Group == b.Group && a.Drive == b.Drive && generationOf(a) == generationOf(b)
}

func (t *guestTokens) dir() string           { return filepath.Join(t.r.cfg.Dir, "tokens") }
func (t *guestTokens) file(id string) string { return filepath.Join(t.dir(), id+".json") }

func (t *guestTokens) load(id string) (list []capability.Claims, err error) {
	err = atomicfile.ReadJSON("sandbox.tokens", t.file(id), &list, "")
	if errs.Is(err, errs.NotExist) {
		return nil, nil
	}
	return list, err
}

func (t *guestTokens) store(id string, list []capability.Claims) error {
	if len(list) == 0 {
		return os.RemoveAll(t.file(id))
	}
	text, err := json.Marshal(list)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(t.dir(), 0o700); err != nil {
		return err
	}
	return atomicfile.Write(t.file(id), text)
}

// issue narrows the token of a request to the path and mode of its mount, because a guest can read it.
func (t *guestTokens) issue(key *trust.Key, rec *record, r mounter.Request) (string, error) {
	claims, _, err := capability.Parse(r.Token)
	if err != nil {
		return "", err
	}
	list, err := t.load(rec.ID)
	if err != nil {
		return "", err
	}
	generations := rec.VM.generations()
	claims.Path, claims.Mode = r.Path, r.Mode
	claims = inGeneration(claims, generations[len(generations)-1])
	if err := t.store(rec.ID, withToken(list, claims)); err != nil {
		return "", err
	}
	return capability.Sign(key, claims)
}

// replace moves a paused guest to a new generation, so that the tokens in its saved memory can be
// revoked. After an error or a crash both generations stay valid, since it may use either.
func (t *guestTokens) replace(ctx context.Context, rec *record) error {
	list, err := t.load(rec.ID)
	if err != nil || len(list) == 0 || t.r.cfg.Key == nil {
		return err
	}
	old, next := rec.VM.generations(), rand.Text()
	var fresh []capability.Claims
	for _, claims := range list {
		if slices.Contains(old, generationOf(claims)) {
			fresh = withToken(fresh, inGeneration(claims, next))
		}
	}
	rec.VM.Generations = append(slices.Clone(old), next)
	if err := t.r.write(*rec); err != nil {
		return err
	}
	if err := t.store(rec.ID, append(list, fresh...)); err != nil {
		return err
	}
	switch err := t.handOver(ctx, rec.ID, fresh); {
	case errs.Is(err, errs.Unsupported):
		t.r.cfg.Log.Warn("a snapshot contains drive tokens that stay valid until its source ends, because an earlier release booted that guest", "sandbox", rec.ID)
		rec.VM.Generations = old
	case err != nil:
		return err
	default:
		rec.VM.Generations = []string{next}
	}
	return t.r.write(*rec)
}

// signedAgain returns a guest's present tokens under the present key, or none if the key was never
// rotated. A frozen guest has no session, so the end of a rotation does not keep its tokens valid.
func (t *guestTokens) signedAgain(rec *record) ([]string, error) {
	if t.r.cfg.Key == nil || !t.r.cfg.Key.Staged() {
		return nil, nil
	}
	list, err := t.load(rec.ID)
	if err != nil {
		return nil, err
	}
	generations := rec.VM.generations()
	return t.sign(slices.DeleteFunc(list, func(c capability.Claims) bool { return generationOf(c) != generations[len(generations)-1] }))
}

func (t *guestTokens) sign(list []capability.Claims) (tokens []string, _ error) {
	for _, claims := range list {
		token, err := capability.Sign(t.r.cfg.Key, claims)
		if err != nil {
			return nil, err
		}
		tokens = append(tokens, token)
	}
	return tokens, nil
}

func (t *guestTokens) handOver(ctx context.Context, id string, list []capability.Claims) error {
	tokens, err := t.sign(list)
	if err != nil {
		return err
	}
	if err := t.r.monitor(ctx, id, (*qemu.Monitor).Continue); err != nil {
		return err
	}
	return t.r.tell(ctx, id, vminit.OpTokens, vminit.Request{Tokens: tokens})
}

// watch revokes a guest's tokens as soon as its machine has ended, so that other
// mounts need not wait for its sessions to expire.
func (t *guestTokens) watch(rec record) {
	fd, err := unix.PidfdOpen(rec.PID, unix.PIDFD_NONBLOCK)
	if err != nil { // it has ended already
		t.revokeSoon(rec.ID)
		return
	}
	process := os.NewFile(uintptr(fd), "pidfd")
	t.work.Go(func() {
		defer process.Close()
		defer context.AfterFunc(t.ctx, func() { process.Close() })()
		if raw, err := process.SyscallConn(); err == nil && raw.Read(func(uintptr) bool { return !rec.alive() }) == nil {
			t.revokeSoon(rec.ID)
		}
	})
}

// revokeSoon calls revoke in the background until it succeeds.
func (t *guestTokens) revokeSoon(id string) {
	if !exists(t.file(id)) {
		return
	}
	t.work.Go(func() {
		backoff := retry.Backoff{Min: time.Second, Max: time.Minute}
		for failures := 0; ; failures++ {
			err := t.revoke(t.ctx, id)
			if err == nil || t.ctx.Err() != nil {
				return
			}
			t.r.cfg.Log.Warn("cannot revoke the old drive tokens of a guest; will retry", "sandbox", id, "err", err)
			_ = backoff.Sleep(t.ctx, failures)
		}
	})
}

// revoke revokes the tokens that a sandbox no longer uses. It does not hold up the sandbox
// while it waits for the servers.
func (t *guestTokens) revoke(ctx context.Context, id string) error {
	if t.r.cfg.Key == nil || !exists(t.file(id)) {
		return nil
	}
	unused, err := t.unused(ctx, id)
	if err != nil || len(unused) == 0 {
		return err
	}
	mc, err := metaclient.New(metaclient.Config{Servers: t.r.cfg.Servers, Network: rpc.TCP{}, Key: t.r.cfg.Key})
	if err != nil {
		return err
	}
	defer mc.Close()
	ctx, cancel := context.WithTimeout(ctx, revokeTimeout)
	defer cancel()
	failed := make([]error, len(unused))
	var calls sync.WaitGroup // a group without a leader must not delay the others
	for i, claims := range unused {
		tokens := meta.Tokens{Labels: map[string]string{meta.LabelBearer: id, meta.LabelUntrusted: generationOf(claims)}}
		call := &meta.RevokeCall{Group: claims.Group, Drive: claims.Drive, Tokens: tokens, Workload: true}
		calls.Go(func() {
			if err := mc.Leader(ctx, call.Group, meta.CallRevoke, call, new(meta.RevokeReply)); !errs.Is(err, errs.NotExist) {
				failed[i] = err
			}
		})
	}
	calls.Wait()
	if err := errors.Join(failed...); err != nil {
		return err
	}
	return t.forget(ctx, id, unused)
}

// unused returns one token for each revocation that is due.
func (t *guestTokens) unused(ctx context.Context, id string) (unused []capability.Claims, err error) {
	end, err := t.r.begin(ctx, id)
	if err != nil {
		return nil, err
	}
	defer end()
	var inUse []string
	if rec, err := t.r.read(id); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	} else if rec.VM != nil && (rec.alive() || rec.hibernated()) {
		inUse = rec.VM.generations()
	}
	list, err := t.load(id)
	for _, claims := range list {
		if !slices.Contains(inUse, generationOf(claims)) && !revokedWith(unused, claims) {
			unused = append(unused, claims)
		}
	}
	return unused, err
}

func revokedWith(list []capability.Claims, c capability.Claims) bool {
	return slices.ContainsFunc(list, func(other capability.Claims) bool { return sameRevocation(other, c) })
}

func (t *guestTokens) forget(ctx context.Context, id string, revoked []capability.Claims) error {
	end, err := t.r.begin(ctx, id)
	if err != nil {
		return err
	}
	defer end()
	list, err := t.load(id)
	if err != nil {
		return err
	}
	return t.store(id, slices.DeleteFunc(list, func(c capability.Claims) bool { return revokedWith(revoked, c) }))
}
