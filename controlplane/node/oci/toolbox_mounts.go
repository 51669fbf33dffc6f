package oci

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node/internal/loop"
	"agentdrive/internal/retry"
)

// Mount points in the private mount namespace of a toolbox.
const (
	toolboxRoot   = stage + "/root"
	toolboxDisk   = stage + "/disk"
	toolboxMapped = stage + "/mapped" // the disk with its ids mapped to the toolbox's
)

// attachDisk returns a loop device for file that detaches after its last use.
func attachDisk(ctx context.Context, file string) (*os.File, error) {
	image, err := os.OpenFile(file, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer image.Close()
	// The loop device keeps this lock, so a disk that the kernel is still
	// unmounting is never mounted a second time.
	for {
		err := unix.Flock(int(image.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			return loop.Attach(image, 0)
		}
		if !errors.Is(err, unix.EWOULDBLOCK) {
			return nil, err
		}
		if retry.Sleep(ctx, 20*time.Millisecond) != nil {
			return nil, ctx.Err()
		}
	}
}

// mountToolbox mounts the disk and returns its input directory.
func mountToolbox(device string, userns *os.File) (*os.File, error) {
	if err := unix.Mount("toolbox", stage, "tmpfs", unix.MS_NODEV, "mode=0755,size=16m"); err != nil {
		return nil, err
	}
	for _, dir := range []string{toolboxRoot, toolboxDisk, toolboxMapped} {
		if err := os.Mkdir(dir, 0o755); err != nil {
			return nil, err
		}
	}
	if err := unix.Mount(device, toolboxDisk, "ext4", unix.MS_NODEV|unix.MS_NOATIME, "nobarrier,noinit_itable"); err != nil {
		return nil, err
	}
	for _, dir := range []string{toolboxDisk + ToolboxInput, toolboxDisk + "/tmp"} {
		if err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o755)); err != nil {
			return nil, err
		}
	}
	if err := os.MkdirAll(toolboxDisk+ToolboxState+"/tmp", 0o755); err != nil {
		return nil, err
	}
	tree, err := unix.OpenTree(unix.AT_FDCWD, toolboxDisk, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return nil, err
	}
	defer unix.Close(tree)
	mapped := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(userns.Fd())}
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &mapped); err != nil {
		return nil, err
	}
	if err := unix.MoveMount(tree, "", unix.AT_FDCWD, toolboxMapped, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return nil, err
	}
	return os.Open(toolboxDisk + ToolboxInput)
}

func writeToolboxFile(name, text string) error {
	name = filepath.Join(toolboxRoot, name)
	mode := os.FileMode(0o644)
	if strings.HasPrefix(text, "#!") {
		mode = 0o755
	}
	return errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text), mode))
}

// programMounts returns read-only mounts of host programs and their shared libraries.
func programMounts(ctx context.Context, programs []string) ([]specs.Mount, error) {
	sources := map[string]string{} // by destination
	for _, name := range programs {
		program, err := exec.LookPath(name)
		if err != nil {
			return nil, err
		}
		sources["/bin/"+name] = program
		libraries, err := exec.CommandContext(ctx, "ldd", program).Output()
		if _, static := errors.AsType[*exec.ExitError](err); err != nil && !static {
			return nil, fmt.Errorf("list the libraries of %s: %w", name, err)
		}
		for word := range strings.FieldsSeq(string(libraries)) {
			if filepath.IsAbs(word) {
				sources[word] = word
			}
			// glibc loads this library only when a thread exits, so ldd does not list it.
			if dir, isLibc := strings.CutSuffix(word, "/libc.so.6"); isLibc {
				unwinder := dir + "/libgcc_s.so.1"
				if _, err := os.Stat(unwinder); err == nil {
					sources[unwinder] = unwinder
				}
			}
		}
	}
	var mounts []specs.Mount
	for destination, source := range sources {
		mounts = append(mounts, specs.Mount{Destination: destination, Type: "bind", Source: source, Options: []string{"bind", "ro", "nosuid", "nodev"}})
	}
	return mounts, nil
}
