package csi

import (
	"os"
	"path/filepath"

	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

// writerFile names the file that holds the target of a ReadWriteOncePod claim, also across restarts of the driver.
func (d *driver) writerFile(id string) string { return filepath.Join(d.Dir, mountd.Key(id)+".writer") }

// reserveWriter records the only target of a volume. It fails while an earlier target is still mounted.
func (d *driver) reserveWriter(id, dir string) error {
	earlier, err := os.ReadFile(d.writerFile(id))
	if err != nil && !os.IsNotExist(err) {
		return err
	}
	if err == nil && string(earlier) != dir {
		if _, mounted, err := procfs.MountAt(string(earlier)); err != nil {
			return err
		} else if mounted {
			return errs.E("", errs.Busy, id+" has a single writer, and is already published at "+string(earlier), nil)
		}
	}
	if err := os.MkdirAll(d.Dir, 0o700); err != nil {
		return err
	}
	return atomicfile.Write(d.writerFile(id), []byte(dir))
}

// releaseWriter removes the record of a volume's only target, if that is dir.
func (d *driver) releaseWriter(id, dir string) error {
	if recorded, err := os.ReadFile(d.writerFile(id)); err != nil || string(recorded) != dir {
		return nil // a record of an unmounted target blocks nothing
	}
	return os.Remove(d.writerFile(id))
}
