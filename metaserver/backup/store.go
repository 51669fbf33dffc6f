package backup

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
)

// objectStore holds objects under slash-separated names. A missing object is fs.ErrNotExist.
type objectStore interface {
	// put stores an object durably, and either whole or not at all.
	put(ctx context.Context, name string, r io.Reader, size int64) (objectInfo, error)
	get(ctx context.Context, name string) (io.ReadCloser, error)
	stat(ctx context.Context, name string) (objectInfo, error)
	// list returns the sorted names of the directories in dir.
	list(ctx context.Context, dir string) ([]string, error)
	// objects lists the objects that are directly in dir.
	objects(ctx context.Context, dir string) ([]namedObject, error)
	// remove deletes an object durably. A missing one is no error.
	remove(ctx context.Context, name string) error
}

type namedObject struct {
	name string
	objectInfo
}

// partialPrefix starts the names of files that are being written.
const partialPrefix = ".partial-"

func (o namedObject) isPartial() bool { return strings.HasPrefix(filepath.Base(o.name), partialPrefix) }

// objectInfo describes an object, and what the lifecycle rules of a bucket do to it.
type objectInfo struct {
	size     int64
	archived bool
	written  time.Time
	expires  time.Time // zero: never
}

// expiresSoon reports whether more than half of the object's lifetime is over.
// Replacing such objects lets each backup last that long, without copying everything
// every time.
func (o objectInfo) expiresSoon(now time.Time) bool {
	return !o.expires.IsZero() && o.expires.Sub(now) < now.Sub(o.written)
}

var errArchived = errors.New("the object has been archived")

func openStore(ctx context.Context, location string) (objectStore, error) {
	scheme, rest, isURL := strings.Cut(location, "://")
	switch {
	case isURL && strings.EqualFold(scheme, "s3"):
		return openS3(ctx, rest)
	case isURL || location == "" || strings.HasPrefix(strings.ToLower(location), "s3:"):
		return nil, errs.E("", errs.Usage, "unsupported backup location "+strconv.Quote(location), nil).WithHint("use a directory or s3://BUCKET/PREFIX")
	}
	return dirStore(location), nil
}

// dirStore keeps objects as files that only their owner can read.
type dirStore string

func (d dirStore) path(name string) string { return filepath.Join(string(d), name) }

// makeDir is a durable os.MkdirAll.
func makeDir(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := makeDir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return disk.OS{}.SyncDir(filepath.Dir(dir))
}

func (d dirStore) put(_ context.Context, name string, r io.Reader, size int64) (objectInfo, error) {
	return objectInfo{size: size}, d.write(name, r)
}

func (d dirStore) write(name string, r io.Reader) error {
	dir := filepath.Dir(d.path(name))
	if err := makeDir(dir); err != nil {
		return err
	}
	f, err := os.CreateTemp(dir, partialPrefix)
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = io.Copy(f, r)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), d.path(name)); err != nil {
		return err
	}
	return disk.OS{}.SyncDir(dir)
}

func (d dirStore) get(_ context.Context, name string) (io.ReadCloser, error) {
	return os.Open(d.path(name))
}

func (d dirStore) stat(_ context.Context, name string) (objectInfo, error) {
	info, err := os.Stat(d.path(name))
	if err != nil {
		return objectInfo{}, err
	}
	return objectInfo{size: info.Size(), written: info.ModTime()}, nil
}

func (d dirStore) list(_ context.Context, dir string) (names []string, err error) {
	entries, err := os.ReadDir(d.path(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		if e.IsDir() {
			names = append(names, e.Name())
		}
	}
	return names, err
}

func (d dirStore) objects(ctx context.Context, dir string) (list []namedObject, err error) {
	entries, err := os.ReadDir(d.path(dir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		name := dir + "/" + e.Name()
		if info, err := d.stat(ctx, name); err == nil && !e.IsDir() {
			list = append(list, namedObject{name, info})
		} else if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
	return list, err
}

// remove also removes the directory of a backup with its last object.
func (d dirStore) remove(_ context.Context, name string) error {
	dir := filepath.Dir(d.path(name))
	err := os.Remove(d.path(name))
	if err == nil {
		err = disk.OS{}.SyncDir(dir)
	}
	if filepath.Dir(dir) == d.path(backupsDir) {
		_ = os.Remove(dir) // fails unless it is empty
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
