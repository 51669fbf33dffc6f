package build

import (
	"archive/zip"
	"encoding/json"
	"errors"
	"io"

	"agentdrive/internal/manifest"
)

// readManifest takes from a source archive the settings that bl does not send
// to the API. The builder has already validated the archive.
func (r *result) readManifest(source string) error {
	archive, err := zip.OpenReader(source)
	if err != nil {
		return nil
	}
	defer archive.Close()
	f, err := archive.Open(manifest.FileName)
	if err != nil {
		return nil // it is optional
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, manifest.MaxBytes+1))
	if err != nil {
		return err
	}
	m, err := manifest.Parse(text)
	if err != nil {
		return err
	}
	if stored, err := json.Marshal(m.Drives); err != nil || len(stored) > 8<<10 {
		return errors.New("[[drives]] exceeds 8 KiB")
	}
	if stored, err := json.Marshal(m.WatchedPaths()); err != nil || len(stored) > 2<<10 {
		return errors.New("the drive triggers exceed 2 KiB")
	}
	timing, err := m.Timing()
	if err != nil {
		return err
	}
	if stored, err := json.Marshal(timing); err != nil || len(stored) > 4<<10 {
		return errors.New("the schedules exceed 4 KiB")
	}
	storage, err := m.MiB("runtime.storageMb", m.Runtime.StorageMB)
	if err != nil {
		return err
	}
	r.WatchedPaths, r.StorageMiB, r.Timing = m.WatchedPaths(), int(storage), timing
	r.Drives, r.MaxConcurrentTasks = m.Drives, m.Runtime.MaxConcurrentTasks
	return nil
}
