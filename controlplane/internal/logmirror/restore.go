package logmirror

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
)

// Restore replaces the local logs by the stored ones if the last leader had another disk.
// Nothing may write logs meanwhile. After an error, Run would delete what is missing here.
func (m *Mirror) Restore(ctx context.Context) error {
	id, err := m.diskID()
	if err != nil {
		return err
	}
	switch owner, err := m.Records.Get(ctx, ownerKey); {
	case errs.Is(err, errs.NotExist):
	case err != nil, bytes.Equal(owner.Value, id):
		return err
	default:
		if err := m.replaceFiles(ctx); err != nil {
			return err
		}
	}
	return m.set(ctx, ownerKey, id)
}

func (m *Mirror) diskID() ([]byte, error) {
	id, err := os.ReadFile(m.IDFile)
	if errors.Is(err, fs.ErrNotExist) {
		id = []byte(rand.Text())
		err = errors.Join(os.MkdirAll(filepath.Dir(m.IDFile), 0o700), atomicfile.Write(m.IDFile, id))
	}
	return id, err
}

func (m *Mirror) replaceFiles(ctx context.Context) error {
	for _, name := range m.localNames() {
		if err := os.Remove(m.localPath(name)); err != nil {
			return err
		}
	}
	var target string
	var content []byte
	flush := func() error {
		if target == "" {
			return nil
		}
		whole := content[:bytes.LastIndexByte(content, '\n')+1] // a torn line would spoil the next
		return errors.Join(os.MkdirAll(filepath.Dir(target), 0o700), os.WriteFile(target, whole, 0o600))
	}
	err := m.eachSegment(ctx, func(name string, number int, data []byte) (err error) {
		if next := m.localPath(name); next != target {
			err = flush()
			target, content = next, content[:0]
			if number > 0 { // the start of its first line may be missing
				_, data, _ = bytes.Cut(data, []byte("\n"))
			}
		}
		content = append(content, data...)
		return err
	})
	return errors.Join(err, flush())
}
