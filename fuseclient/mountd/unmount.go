//go:build linux

package mountd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

// Umount ends the mount on dir (see Canonical) in the given mode. errs.Busy:
// files are open; errs.NotExist: nothing of ours is mounted there; errs.IO: it is
// unmounted, but changes were lost while it was mounted.
func (r Registry) Umount(ctx context.Context, dir string, mode Mode) (Outcome, error) {
	key := Key(dir)
	live, err := r.aliveFor(ctx, key, mode)
	if err != nil {
		return Outcome{}, err
	}
	_, err = r.load(key)
	registered := !errs.Is(err, errs.NotExist)
	if live && !registered { // the lock may outlast a daemon that failed to mount
		if live, err = mountedHere(dir); err != nil {
			return Outcome{}, err
		}
	}
	if live {
		out, err := r.tell(ctx, key, mode)
		if err == nil && out.Lost != "" && mode != Force {
			err = lostError("umount", dir+" is unmounted, but data was lost: "+out.Lost)
		}
		return out, err
	}
	if !registered {
		return r.umountUnregistered(ctx, dir, mode)
	}
	start, err := lockfile.Wait(ctx, r.file(key, ".start"))
	if err != nil {
		return Outcome{}, err
	}
	defer start.Close()
	ours, err := mountedHere(dir)
	if err != nil {
		return Outcome{}, err
	}
	if !ours {
		if err := r.remove(key); err != nil {
			return Outcome{}, err
		}
		return Outcome{}, notMounted("umount", dir)
	}
	return r.bury(dir, mode)
}

// notMounted says what is wrong with a directory on which op finds no mount of this
// data directory.
func notMounted(op, dir string) error {
	m, ok, err := procfs.MountAt(dir)
	switch {
	case err != nil || !ok:
		return errs.E(op, errs.NotExist, "nothing is mounted on "+dir, nil).WithHint("`findmnt -t " + FSType + "` lists the mounts")
	case m.Type == FSType:
		return errs.E(op, errs.NotExist, dir+" is not a mount of this data directory", nil).
			WithHint("pass the --data it was mounted with")
	}
	return errs.E(op, errs.NotExist, fmt.Sprintf("%s is a mount of type %s, not of Agent Drive", dir, m.Type), nil)
}

// tell asks the daemon of key to end.
func (r Registry) tell(ctx context.Context, key string, mode Mode) (Outcome, error) {
	var out Outcome
	err := ctl.Call(ctx, r.file(key, ".sock"), "umount", umountArgs{Mode: mode}, &out)
	switch {
	case errs.Is(err, errs.Timeout):
		err = errs.E("umount", errs.Timeout, "timed out flushing buffered writes", err).
			WithHint("check `agentdrive status` and retry when the servers are back, or discard the writes with --force")
	case errs.Is(err, errs.Unavailable):
		// It went away while we asked. An orderly end took its record along.
		l, lerr := lockfile.Wait(ctx, r.file(key, ".lock"))
		if lerr != nil {
			return out, lerr
		}
		defer l.Close()
		if _, rerr := r.load(key); errs.Is(rerr, errs.NotExist) {
			err = nil
		}
	case err == nil && !out.Detached:
		// The daemon removes its record and ends; its lock says when.
		l, lerr := lockfile.Wait(ctx, r.file(key, ".lock"))
		if lerr != nil {
			return out, lerr
		}
		err = l.Close()
	}
	return out, err
}

// bury unmounts what a dead daemon left.
func (r Registry) bury(dir string, mode Mode) (Outcome, error) {
	out := Outcome{Dead: true}
	used, err := unmountUnused(dir)
	if errs.Is(err, errs.Busy) {
		out.Users = used
		if mode == Plain {
			return out, busy(dir, out.Users)
		}
		err = unmount(dir, unix.MNT_DETACH)
	}
	if err != nil {
		return out, err
	}
	return out, r.remove(Key(dir))
}

// StopAll ends every mount of the registry in mode Stop (or Force), dead ones
// and detached ones included, and reports each. It goes on after a failure
// and returns the first.
func (r Registry) StopAll(ctx context.Context, mode Mode) (map[string]Outcome, error) {
	done := map[string]Outcome{}
	keys, err := r.keys()
	if err != nil {
		return done, err
	}
	byDepth := map[int]map[string]Record{} // and then by key
	for _, key := range keys {
		rec, loadErr := r.load(key)
		if loadErr != nil {
			if !errs.Is(loadErr, errs.NotExist) {
				err = cmp.Or(err, loadErr)
			}
			continue
		}
		depth := strings.Count(rec.Dir, "/")
		if byDepth[depth] == nil {
			byDepth[depth] = map[string]Record{}
		}
		byDepth[depth][key] = rec
	}
	// A mount that another namespace still holds takes seconds to stop, so mounts stop side by side.
	// Deeper ones come first, because they may be inside the others.
	var mu sync.Mutex // guards done and err
	for _, depth := range slices.Backward(slices.Sorted(maps.Keys(byDepth))) {
		var stopping sync.WaitGroup
		for key, rec := range byDepth[depth] {
			stopping.Go(func() {
				out, stopErr := r.stop(ctx, key, rec, mode)
				mu.Lock()
				defer mu.Unlock()
				if stopErr == nil || errs.Is(stopErr, errs.NotExist) {
					done[rec.Dir] = out
				} else {
					err = cmp.Or(err, stopErr)
				}
			})
		}
		stopping.Wait()
	}
	return done, err
}

// stop ends one mount, whose daemon may be dead.
func (r Registry) stop(ctx context.Context, key string, rec Record, mode Mode) (Outcome, error) {
	switch live, err := r.aliveFor(ctx, key, mode); {
	case err != nil:
		return Outcome{}, err
	case live:
		return r.tell(ctx, key, mode)
	case rec.Detached:
		return Outcome{}, r.remove(key)
	}
	return r.Umount(ctx, rec.Dir, mode)
}

// settleTime is how long the kernel may hold on to a mount that no process uses: the
// last one has just ended, or another namespace was copied with the mount in it.
const settleTime = 2 * time.Second

// unmountUnused unmounts dir. errs.Busy with those who use it, as far as they can be
// found; if there are none, that is waited for.
func unmountUnused(dir string) (used []string, err error) {
	for end := time.Now().Add(settleTime); ; time.Sleep(settleTime / 100) {
		if err = unmount(dir, 0); !errs.Is(err, errs.Busy) {
			return nil, err
		}
		if used = users(dir); len(used) > 0 || time.Now().After(end) {
			return used, err
		}
	}
}

// unmount is umount2(2), or fusermount3 for users who may not call it.
func unmount(dir string, flags int) error {
	err := unix.Unmount(dir, flags)
	if errors.Is(err, unix.EPERM) && os.Geteuid() != 0 {
		return fusermount(dir, flags)
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, unix.EBUSY):
		return errs.E("umount", errs.Busy, dir, err)
	case errors.Is(err, unix.EINVAL), errors.Is(err, unix.ENOENT):
		return errs.E("umount", errs.NotExist, dir+" is not mounted", err)
	case errors.Is(err, unix.EPERM):
		return errs.E("umount", errs.Permission, dir, err)
	}
	return errs.E("umount", errs.IO, dir, err)
}

func fusermount(dir string, flags int) error {
	args := []string{"-u"}
	if flags != 0 {
		args = append(args, "-z")
	}
	text, err := exec.Command("fusermount3", append(args, "--", dir)...).CombinedOutput()
	if err == nil {
		return nil
	}
	if errors.Is(err, exec.ErrNotFound) {
		return errs.E("umount", errs.Unsupported, "fusermount3 is missing", err).WithHint("install the package fuse3, or run as root")
	}
	if still, merr := mountedHere(dir); merr == nil && still {
		return errs.E("umount", errs.Busy, strings.TrimSpace(string(text)), err)
	}
	return errs.E("umount", errs.IO, strings.TrimSpace(string(text)), err)
}

func users(dir string) []string {
	var out []string
	for _, u := range procfs.Users(dir) {
		out = append(out, u.String())
	}
	return out
}

// maxNamed bounds how many processes an error names.
const maxNamed = 8

func busy(dir string, users []string) error {
	msg := dir + " is in use"
	if len(users) > 0 {
		msg += " by " + strings.Join(users[:min(len(users), maxNamed)], ", ")
		if len(users) > maxNamed {
			msg += fmt.Sprintf(" and %d more", len(users)-maxNamed)
		}
	}
	return errs.E("umount", errs.Busy, msg, nil).
		WithHint("close those files and leave the directory, or detach it with --lazy")
}

// Unmount is umount2(2) without the daemon's help. errs.Busy names the users of dir.
func Unmount(dir string, flags int) error {
	if flags != 0 {
		return unmount(dir, flags)
	}
	used, err := unmountUnused(dir)
	if errs.Is(err, errs.Busy) {
		return busy(dir, used)
	}
	return err
}
