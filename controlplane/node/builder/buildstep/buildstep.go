// Package buildstep runs inside the steps of a build, and does there what buildah lacks.
// It is part of the program of sandboxes, so it works in an image without tools.
//
// This package is not a supported API.
package buildstep

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
)

const (
	// Command is the program's first argument, before that of Main.
	Command = "build-step"
	// Dir holds the files of this package in a stage. It does not enter the image.
	Dir = "/.agentdrive-build"
)

// Main performs an action and returns the exit code.
func Main(action string, args []string) int {
	var err error
	switch {
	case action == "mkdir":
		for _, dir := range args {
			_ = os.MkdirAll(filepath.Join("/", dir), 0o755) // VOLUME may name a file
		}
	case action == "link":
		err = link(args)
	case action == "check" && len(args) == 2:
		err = check(args[0], args[1])
	case action == "select" && len(args) == 1:
		err = selectFiles(args[0])
	case action == "run" && slices.Contains(args[:max(0, len(args)-1)], "--"):
		end := slices.Index(args, "--")
		err = run(args[:end], args[end+1:])
	default:
		err = errors.New("this internal command runs only inside a build")
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		if status, ok := exit.Sys().(syscall.WaitStatus); ok && status.Signaled() {
			return 128 + int(status.Signal())
		}
		return exit.ExitCode()
	} else if err != nil {
		fmt.Fprintln(os.Stderr, "agentdrive:", err)
		return 1
	}
	return 0
}

// run gives a command pipes that belong to its user, who cannot open buildah's as /dev/stdout and /dev/stderr.
func run(env, args []string) error {
	for _, e := range env {
		name, value, _ := strings.Cut(e, "=")
		if err := os.Setenv(name, value); err != nil {
			return err
		}
	}
	if err := chooseHome(); err != nil {
		return err
	}
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stdout, cmd.Stderr = struct{ io.Writer }{os.Stdout}, struct{ io.Writer }{os.Stderr}
	cmd.WaitDelay = time.Second // a process in the background may keep the pipes
	if err := cmd.Run(); !errors.Is(err, exec.ErrWaitDelay) {
		return err
	}
	return nil
}

// chooseHome gives a user who cannot write to the HOME of the base images their own home, as a sandbox does.
func chooseHome() error {
	if os.Getenv("HOME") != node.BaseHome || unix.Access(node.BaseHome, unix.W_OK) == nil {
		return nil
	}
	account, err := user.LookupId(strconv.Itoa(os.Getuid()))
	if err != nil {
		return nil // a number without an account has no home
	}
	return os.Setenv("HOME", account.HomeDir)
}

// makeParents creates a directory and its parents, with the owner of the nearest one that exists. Docker removes
// them after the step. Here they stay, so root's /home/app/.cache would keep app from creating another cache.
func makeParents(dir string) error {
	var parent unix.Stat_t
	if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if err := errors.Join(makeParents(filepath.Dir(dir)), unix.Stat(filepath.Dir(dir), &parent), os.Mkdir(dir, 0o755)); err != nil {
		return err
	}
	return os.Chown(dir, int(parent.Uid), int(parent.Gid))
}

// Link returns the path that leads to the nth target of the action "link", or to a path below it.
func Link(n int, target string) string { return filepath.Join(Dir, strconv.Itoa(n), target) }

// link prepares the targets of mounts. After a step, buildah 1.28 deletes each target with all that the image has there.
// If a target exists, its Link therefore is a symbolic link, which is deleted in its place. Otherwise the parent is one.
func link(targets []string) error {
	if err := os.RemoveAll(Dir); err != nil {
		return err
	}
	for n, target := range targets {
		name := Link(n, target)
		if _, err := os.Stat(target); err != nil {
			name, target = filepath.Dir(name), filepath.Dir(target)
			if err := makeParents(target); err != nil {
				return err
			}
		}
		target, err := filepath.EvalSymlinks(target)
		if err := errors.Join(err, os.MkdirAll(filepath.Dir(name), 0o755)); err != nil {
			return err
		}
		// It is relative, because buildah follows it outside the step's root.
		if err := os.Symlink(filepath.Join(strings.Repeat("../", strings.Count(name, "/")-1), target), name); err != nil {
			return err
		}
	}
	return nil
}

// check compares the only file in dir with a checksum.
func check(dir, want string) error {
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != 1 {
		return errors.Join(errors.New("the download is missing"), err)
	}
	f, err := os.Open(filepath.Join(dir, entries[0].Name()))
	if err != nil {
		return err
	}
	defer f.Close()
	hash := sha256.New()
	if _, err := io.Copy(hash, f); err != nil {
		return err
	}
	if got := fmt.Sprintf("sha256:%x", hash.Sum(nil)); got != want {
		return fmt.Errorf("%s has the checksum %s, not %s", entries[0].Name(), got, want)
	}
	return nil
}
