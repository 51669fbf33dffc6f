package builder

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// takeCache returns the workspace's first cache directory that no other build uses.
func (b *Builder) takeCache(workspace string) string {
	dir := filepath.Join(b.Dir, workspace)
	for n := 2; ; n++ {
		if _, taken := b.cachesInUse.LoadOrStore(dir, true); !taken {
			return dir
		}
		dir = filepath.Join(b.Dir, fmt.Sprintf("%s@%d", workspace, n))
	}
}

// prepareCache returns the sparse ext4 image in dir that holds one workspace's
// layers. It has no journal and is never synced, so it is valid for one boot only.
func prepareCache(ctx context.Context, dir string, size uint64) (string, error) {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", err
	}
	disk := filepath.Join(dir, fmt.Sprintf("%s-%d.ext4", bytes.TrimSpace(boot), size))
	if _, err := os.Stat(disk); err == nil {
		return disk, nil
	}
	next := disk + ".new"
	if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o700), os.WriteFile(next, nil, 0o600), os.Truncate(next, int64(size))); err != nil {
		return "", err
	}
	mkfs := exec.CommandContext(ctx, "mkfs.ext4", "-q", "-m0", "-b4096", "-i8192", "-O^has_journal,^resize_inode", "-Elazy_itable_init=1", next)
	if out, err := mkfs.CombinedOutput(); err != nil {
		return "", fmt.Errorf("mkfs.ext4: %w: %s", err, out)
	}
	return disk, os.Rename(next, disk)
}

// evictCache discards a cache that occupies more than half of its size, which
// leaves the other half for the next build.
func evictCache(disk string) {
	var stat unix.Stat_t
	if unix.Stat(disk, &stat) == nil && stat.Blocks*512 > stat.Size/2 {
		os.Remove(disk)
	}
}
