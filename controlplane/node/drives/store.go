package drives

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
)

// store keeps one record for each sandbox.
type store interface {
	put(id string, text []byte) error
	remove(id string) error
	// each passes where a record is, for errors.
	each(f func(id, where string, text []byte) error) error
}

// fileStore is a directory.
type fileStore string

const suffix = ".json"

func (s fileStore) put(id string, text []byte) error {
	return atomicfile.Write(filepath.Join(string(s), id+suffix), text)
}

func (s fileStore) remove(id string) error {
	if err := os.Remove(filepath.Join(string(s), id+suffix)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return errs.E("drives.record", errs.IO, "", err)
	}
	return nil
}

func (s fileStore) each(f func(id, where string, text []byte) error) error {
	if err := os.MkdirAll(string(s), 0o700); err != nil {
		return errs.E("drives.record", errs.IO, "", err)
	}
	entries, err := os.ReadDir(string(s))
	if err != nil {
		return errs.E("drives.record", errs.IO, "", err)
	}
	for _, e := range entries {
		id, ok := strings.CutSuffix(e.Name(), suffix)
		if !ok || strings.HasPrefix(id, ".") {
			continue // a temporary file of a write that a crash cut off
		}
		name := filepath.Join(string(s), e.Name())
		text, err := os.ReadFile(name)
		if err != nil {
			return errs.E("drives.record", errs.IO, "", err)
		}
		if err := f(id, name, text); err != nil {
			return err
		}
	}
	return nil
}

// clusterStore is for sandboxes that can move between hosts.
type clusterStore struct{ records kernel.Records }

const (
	recordPrefix  = "mounts/all/"
	recordTimeout = 30 * time.Second
)

// put deletes the record if text is nil.
func (s clusterStore) put(id string, text []byte) error {
	ctx, cancel := context.WithTimeout(context.Background(), recordTimeout)
	defer cancel()
	old, err := s.records.Get(ctx, recordPrefix+id)
	switch {
	case err != nil && !errs.Is(err, errs.NotExist):
		return err
	case bytes.Equal(old.Value, text):
		return nil
	case text == nil:
		return s.records.Delete(ctx, old.Key, old.Revision)
	}
	_, err = s.records.Put(ctx, recordPrefix+id, text, old.Revision)
	return err
}

func (s clusterStore) remove(id string) error { return s.put(id, nil) }

func (s clusterStore) each(f func(id, where string, text []byte) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), recordTimeout)
	defer cancel()
	for after := ""; ; {
		page, err := s.records.List(ctx, recordPrefix, after, 0)
		if err != nil || len(page) == 0 {
			return err
		}
		for _, r := range page {
			if err := f(strings.TrimPrefix(r.Key, recordPrefix), "record "+r.Key, r.Value); err != nil {
				return err
			}
			after = r.Key
		}
	}
}
