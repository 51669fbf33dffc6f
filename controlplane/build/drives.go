package build

import (
	"archive/zip"
	"encoding/json"
	"errors"
	"io"

	"agentdrive/internal/manifest"
)

// declaredDrives reads [[drives]] from a source archive, because bl does not send
// them to the API. The builder has already validated the archive.
func declaredDrives(source string) ([]manifest.Drive, error) {
	archive, err := zip.OpenReader(source)
	if err != nil {
		return nil, nil
	}
	defer archive.Close()
	f, err := archive.Open(manifest.FileName)
	if err != nil {
		return nil, nil // it is optional
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, manifest.MaxBytes+1))
	if err != nil {
		return nil, err
	}
	m, err := manifest.Parse(text)
	if err != nil {
		return nil, err
	}
	if stored, err := json.Marshal(m.Drives); err != nil || len(stored) > 8<<10 {
		return nil, errors.New("[[drives]] exceeds 8 KiB")
	}
	return m.Drives, nil
}
