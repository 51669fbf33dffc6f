// Package atomicfile replaces small files so that a crash leaves the old
// content or the new, never a part.
package atomicfile

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"syscall"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
)

// Write replaces path by data, durably, with mode 0600: by a temporary file
// beside it, fsync, rename, and fsync of the directory.
//
// A full disk is no error if the file has that content already, so that a program
// which saves its settings at every start can still start.
func Write(path string, data []byte) error {
	err := replace(path, data)
	if errors.Is(err, syscall.ENOSPC) {
		if old, rerr := os.ReadFile(path); rerr == nil && bytes.Equal(old, data) {
			return nil
		}
	}
	return err
}

func replace(path string, data []byte) error {
	dir := filepath.Dir(path)
	f, err := os.CreateTemp(dir, "."+filepath.Base(path)+".*")
	if err != nil {
		return errs.E("write", errs.IO, "", err)
	}
	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	cerr := f.Close()
	if err == nil {
		err = cerr
	}
	if err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		os.Remove(f.Name())
		return errs.E("write", errs.IO, path, err)
	}
	if err := (disk.OS{}).SyncDir(dir); err != nil {
		return errs.E("write", errs.IO, "", err)
	}
	return nil
}
