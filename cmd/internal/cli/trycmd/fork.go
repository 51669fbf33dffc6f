//go:build linux

package trycmd

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/cmd/internal/cli"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

// fork is a fork of a project's drive, and its mount on this host. Each command that runs in the fork has a
// shared lock on its lock file. Whoever gets the exclusive lock may unmount or delete the fork.
type fork struct {
	*project
	name string // of the drive
}

func randomWord() string { return strings.ToLower(rand.Text()[:4]) }

// forkNamed accepts the name with or without that of the project's drive.
func (p *project) forkNamed(name string) fork {
	return fork{p, p.Drive + "-" + strings.TrimPrefix(asDriveName(name), p.Drive+"-")}
}

func (f fork) branch() string   { return "agentdrive/" + f.name }
func (f fork) lockFile() string { return filepath.Join(f.dir, f.name+".lock") }

func (f fork) mountPoint() (string, error) { return mountd.Canonical(filepath.Join(f.dir, f.name)) }

// exists fails if the name is that of a drive which is no fork of this project.
func (f fork) exists(ctx context.Context) (bool, error) {
	history, err := f.mc.History(ctx, f.name, false)
	switch {
	case errs.Is(err, errs.NotExist):
		return false, nil
	case err != nil:
		return false, err
	case len(history.Ancestors) == 0 || history.Ancestors[0].ID != f.ID:
		return false, errs.E("", errs.Exist, fmt.Sprintf("drive %s exists, but is no fork of this project's drive", f.name), nil).WithHint("choose another --name")
	}
	return true, nil
}

// lock takes a shared or exclusive lock, and returns nil if another command is in the way.
func (f fork) lock(how int) (*os.File, error) {
	file, err := os.OpenFile(f.lockFile(), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(file.Fd()), how|unix.LOCK_NB); errors.Is(err, unix.EWOULDBLOCK) {
		return nil, file.Close()
	} else if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// use marks the fork as in use until the file is closed, and records the time and the command.
func (f fork) use(ctx context.Context, command []string) (*os.File, error) {
	for {
		file, err := f.lock(unix.LOCK_SH)
		if err != nil {
			return nil, err
		} else if file != nil {
			_ = os.WriteFile(f.lockFile(), []byte(strings.Join(command, " ")), 0o600) // only for --list
			return file, nil
		} else if err := retry.Sleep(ctx, 20*time.Millisecond); err != nil {
			return nil, errs.E("", errs.Timeout, "another command is still unmounting or removing "+f.name, err)
		}
	}
}

// mount runs `agentdrive mount`, which here would mark the descriptors that the user's command inherits as close-on-exec.
func (f fork) mount(ctx context.Context, dir string) error {
	args := []string{"mount", "--as=try", "--check-paths=false", "--allow-other=" + strconv.FormatBool(os.Geteuid() == 0)}
	for _, flag := range f.in.Flags {
		if name := flag.Name; len(flag.Texts) > 0 && (name == "data" || name == "servers" || name == "key" || name == "timeout") {
			args = append(args, "--"+name+"="+flag.Texts[0])
		}
	}
	return f.in.RunSelf(ctx, append(args, "--", f.name, dir)...)
}

func (f fork) mounts() (mountd.Registry, string, error) {
	data, err := cli.MountsDir(f.in)
	if err != nil {
		return "", "", err
	}
	dir, err := f.mountPoint()
	return mountd.Registry(data.Mounts()), dir, err
}

// flush makes the writes of the fork's mount durable, and fails if any were lost.
func (f fork) flush(ctx context.Context) error {
	mounts, dir, err := f.mounts()
	if err != nil {
		return err
	}
	ctx, cancel := f.step(ctx)
	defer cancel()
	err = mounts.Sync(ctx, dir)
	if errs.Is(err, errs.NotExist) {
		return errs.E("", errs.IO, "the mount of fork "+f.name+" ended before the command did, so the last writes may be missing", nil).
			WithHint("check the result, and continue with `agentdrive try --name " + f.name + " -- COMMAND`")
	}
	return err
}

// unmount needs the exclusive lock. Processes that a command has left behind keep the fork until they end.
func (f fork) unmount(ctx context.Context) error {
	mounts, dir, err := f.mounts()
	if err != nil {
		return err
	}
	// The namespaces of other commands have copies of this mount, for which the daemon would wait. It
	// detaches a busy mount at once, and the removal of the mount point takes those copies away.
	if fd, err := unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0); err == nil {
		defer unix.Close(fd)
	}
	if _, err := mounts.Umount(ctx, dir, mountd.Lazy); err != nil && !errs.Is(err, errs.NotExist) {
		return err
	}
	_ = unix.Rmdir(dir) // it is missing if the fork was not mounted
	return nil
}

// release ends a use, and unmounts the fork unless another command runs in it.
func (f fork) release(ctx context.Context, used *os.File) error {
	_ = os.Chtimes(f.lockFile(), time.Now(), time.Now()) // only for --list and --older-than
	_ = used.Close()
	last, err := f.lock(unix.LOCK_EX)
	if last == nil {
		return err
	}
	defer last.Close()
	return f.unmount(ctx)
}
