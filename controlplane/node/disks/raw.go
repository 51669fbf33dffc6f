package disks

import (
	"context"
	"os"
	"path/filepath"

	"agentdrive/internal/disk"
	"agentdrive/volumes"
	"agentdrive/volumes/attach"
)

// ownerLink leads to the mount point that a raw attachment would have had.
func (m *Manager) ownerLink(ref volumes.Ref) string {
	return filepath.Join(m.Dir, ref.Workspace+"."+ref.Name)
}

// place returns the mount point that says whose attachment a is.
func (m *Manager) place(a attach.Attachment) string {
	if a.Dir != "" || a.Tenant == "" {
		return a.Dir
	}
	dir, _ := os.Readlink(m.ownerLink(a.Ref)) // without it, it is nobody's
	return dir
}

// attachRaw returns a block device with ext4 on it. The host mounts only a volume that has
// never been written, to format it. The caller holds the volume's lock.
func (m *Manager) attachRaw(ctx context.Context, r attach.Request) (string, error) {
	v, err := m.Host.Catalog.Get(ctx, r.Ref)
	if err != nil {
		return "", err
	}
	if v.Status.FilesystemSize == 0 && !v.Status.RawWritten {
		if _, err := m.Host.Attach(ctx, attach.Request{Ref: r.Ref, Dir: r.Dir, Tenant: r.Tenant}); err != nil {
			return "", err
		}
	}
	if a, err := m.Host.Get(r.Ref); err == nil && a.Dir != "" {
		if _, err := m.Host.Detach(ctx, r.Ref, attach.Clean); err != nil {
			return "", err
		}
	}
	link := m.ownerLink(r.Ref)
	if dir, _ := os.Readlink(link); dir != r.Dir {
		if err := os.RemoveAll(link); err != nil {
			return "", err
		}
		if err := os.Symlink(r.Dir, link); err != nil {
			return "", err
		}
		if err := (disk.OS{}).SyncDir(m.Dir); err != nil {
			return "", err
		}
	}
	r.Dir = ""
	a, err := m.Host.Attach(ctx, r)
	return a.Device, err
}

// disown removes the link to a mount point once the attachment is gone.
func (m *Manager) disown(ref volumes.Ref, mountPoint string) error {
	if dir, _ := os.Readlink(m.ownerLink(ref)); dir != mountPoint {
		return nil
	}
	return os.Remove(m.ownerLink(ref))
}
