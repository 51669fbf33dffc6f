package image

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"agentdrive/controlplane/node"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/keylock"
	"agentdrive/internal/lazyregexp"
)

// Store keeps images in a directory. Several processes may use one directory
// at the same time; what changes references or users holds a lock on it.
type Store struct {
	dir      string
	newBases *keylock.Locks[string]
	listed   atomic.Pointer[listing]
}

// listing has the images at one modification time of the directory of references.
type listing struct {
	modified time.Time
	images   []node.Image
}

// timeGranularity bounds how long after a change another change can get the same modification time.
const timeGranularity = 2 * time.Second

// Progress is told what long work is doing, one line for people at a time.
type Progress func(line string)

// Open makes or opens the store in dir.
func Open(dir string) (*Store, error) {
	for _, d := range []string{"refs", "blobs", "users", "tmp"} {
		if err := os.MkdirAll(filepath.Join(dir, d), 0o700); err != nil {
			return nil, errs.E("image.open", errs.IO, "", err)
		}
	}
	return &Store{dir: dir, newBases: new(keylock.Locks[string])}, nil
}

// reference is [WORKSPACE@][HOST:PORT/]NAME[:TAG]; see node.PrivateImage.
var reference = lazyregexp.New(`^([a-z0-9-]+@)?([a-z0-9][a-z0-9.-]*:[0-9]+/)?[a-z0-9]+(([._/]|__|-+)[a-z0-9]+)*(:[A-Za-z0-9_][A-Za-z0-9._-]{0,127})?$`)

// Canonical gives a reference its tag: latest, where none is written.
func Canonical(ref string) (string, error) {
	if len(ref) > 200 || !reference().MatchString(ref) {
		return "", errs.E("image", errs.Invalid, "not a reference: "+ref, nil).
			WithHint("use NAME or NAME:TAG, such as blaxel/base-image:latest")
	}
	if !strings.Contains(filepath.Base(ref), ":") {
		ref += ":latest"
	}
	return ref, nil
}

func (s *Store) refPath(ref string) string {
	return filepath.Join(s.dir, "refs", url.PathEscape(ref)+".json")
}

func (s *Store) blobPath(digest string) string {
	return filepath.Join(s.dir, "blobs", strings.TrimPrefix(digest, "sha256:")+".erofs")
}

// lock keeps other processes and goroutines from changing references and users.
func (s *Store) lock() (unlock func(), err error) {
	f, err := lockfile.Block(filepath.Join(s.dir, "lock"), os.O_CREATE|os.O_RDWR)
	if err != nil {
		return nil, errs.E("image.lock", errs.IO, "", err)
	}
	return func() { f.Close() }, nil
}

// Images returns all images by reference. Each start and end of a sandbox asks, so it reads them only after a change.
func (s *Store) Images(ctx context.Context) ([]node.Image, error) {
	info, err := os.Stat(filepath.Join(s.dir, "refs"))
	if err != nil || time.Since(info.ModTime()) < timeGranularity {
		return s.readImages(ctx)
	}
	last := s.listed.Load()
	if last == nil || !last.modified.Equal(info.ModTime()) {
		last = &listing{modified: info.ModTime()}
		if last.images, err = s.readImages(ctx); err != nil {
			return nil, err
		}
		s.listed.Store(last)
	}
	return slices.Clone(last.images), nil
}

func (s *Store) readImages(ctx context.Context) ([]node.Image, error) {
	entries, err := os.ReadDir(filepath.Join(s.dir, "refs"))
	if err != nil {
		return nil, errs.E("image.list", errs.IO, "", err)
	}
	images := []node.Image{}
	for _, e := range entries {
		if ctx.Err() != nil {
			return nil, errs.E("image.list", errs.Canceled, "", ctx.Err())
		}
		if filepath.Ext(e.Name()) != ".json" {
			continue
		}
		img, err := readImage(filepath.Join(s.dir, "refs", e.Name()))
		if errors.Is(err, fs.ErrNotExist) || errs.Is(err, errs.Corrupt) {
			continue // removed meanwhile, or damaged, which Find reports
		}
		if err != nil {
			return nil, err
		}
		images = append(images, img)
	}
	slices.SortFunc(images, func(a, b node.Image) int { return strings.Compare(a.Reference, b.Reference) })
	return images, nil
}

func readImage(path string) (node.Image, error) {
	var img node.Image
	err := atomicfile.ReadJSON("image.read", path, &img, "import the image again")
	return img, err
}

// Find returns an image and its EROFS file, which may need a BaseFile. errs.NotExist.
func (s *Store) Find(ref string) (node.Image, string, error) {
	ref, err := Canonical(ref)
	if err != nil {
		return node.Image{}, "", err
	}
	img, err := readImage(s.refPath(ref))
	if errors.Is(err, fs.ErrNotExist) {
		return node.Image{}, "", errs.E("image.find", errs.NotExist, "no image "+ref+" on this host", nil).
			WithHint("agentdrive image build-base makes the platform's images, agentdrive image import brings others")
	}
	return img, s.blobPath(img.Digest), err
}

// Use is Find, and keeps the image from being removed until Release(user).
func (s *Store) Use(ref, user string) (node.Image, string, error) {
	unlock, err := s.lock()
	if err != nil {
		return node.Image{}, "", err
	}
	defer unlock()
	img, path, err := s.Find(ref)
	if err != nil {
		return img, "", err
	}
	if err := os.WriteFile(filepath.Join(s.dir, "users", user), []byte(img.Digest), 0o600); err != nil {
		return img, "", errs.E("image.use", errs.IO, "", err)
	}
	return img, path, nil
}

// Retain is Use for an image that may have lost its name.
func (s *Store) Retain(digest, user string) (string, error) {
	unlock, err := s.lock()
	if err != nil {
		return "", err
	}
	defer unlock()
	if _, err := os.Stat(s.blobPath(digest)); err != nil {
		return "", errs.E("image.retain", errs.NotExist, "the sandbox's image "+digest+" is not on this host", err).WithHint("import that image again")
	}
	return s.blobPath(digest), atomicfile.Write(filepath.Join(s.dir, "users", user), []byte(digest))
}

// Release ends what Use or Retain began; an unknown user is no error.
func (s *Store) Release(user string) error {
	unlock, err := s.lock()
	if err != nil {
		return err
	}
	defer unlock()
	digest, _ := os.ReadFile(filepath.Join(s.dir, "users", user)) // Remove reports what matters
	if err := os.Remove(filepath.Join(s.dir, "users", user)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return errs.E("image.release", errs.IO, "", err)
	}
	return s.drop(string(digest))
}

// Remove takes a reference away, and the image when it was the last one.
// errs.NotExist; errs.Busy while a sandbox runs from the image.
func (s *Store) Remove(ref string) error { return s.remove(ref, false) }

// RemoveUnused is like Remove, but keeps every name of an image in use, because
// a sandbox needs the name to restart.
func (s *Store) RemoveUnused(ref string) error { return s.remove(ref, true) }

func (s *Store) remove(ref string, keepAliases bool) error {
	unlock, err := s.lock()
	if err != nil {
		return err
	}
	defer unlock()
	if ref, err = Canonical(ref); err != nil {
		return err
	}
	img, path, err := s.Find(ref)
	if errs.Is(err, errs.Corrupt) {
		return os.Remove(s.refPath(ref))
	}
	if err != nil {
		return err
	}
	others, err := s.Images(context.Background())
	if err != nil {
		return err
	}
	last := !slices.ContainsFunc(others, func(o node.Image) bool {
		return o.Digest == img.Digest && o.Reference != img.Reference
	})
	if last || keepAliases {
		user, err := s.user(img.Digest)
		if err != nil {
			return err
		}
		if user != "" {
			return errs.E("image.remove", errs.Busy, img.Reference+" is used by sandbox "+user, nil).
				WithHint("delete the sandboxes and snapshots that use it first")
		}
	}
	if err := os.Remove(s.refPath(img.Reference)); err != nil {
		return errs.E("image.remove", errs.IO, "", err)
	}
	if last {
		return s.removeFile(path)
	}
	return nil
}

// user names somebody who uses the image, or "".
func (s *Store) user(digest string) (string, error) {
	entries, err := os.ReadDir(filepath.Join(s.dir, "users"))
	if err != nil {
		return "", errs.E("image.users", errs.IO, "", err)
	}
	for _, e := range entries {
		used, err := os.ReadFile(filepath.Join(s.dir, "users", e.Name()))
		if errors.Is(err, fs.ErrNotExist) {
			continue // released meanwhile
		}
		if err != nil {
			return "", errs.E("image.users", errs.IO, "", err)
		}
		if string(used) == digest {
			return e.Name(), nil
		}
	}
	return "", nil
}

// publish takes the finished EROFS file tmp into the store under img's
// reference. An image that had the reference goes when nobody needs it.
func (s *Store) publish(img node.Image, tmp string) (node.Image, error) {
	digest, size, err := syncAndHash(tmp)
	if err != nil {
		return img, errs.E("image.publish", errs.IO, "", err)
	}
	img.Digest, img.Size = digest, size
	unlock, err := s.lock()
	if err != nil {
		return img, err
	}
	defer unlock()
	return s.install(img, tmp)
}

// install moves the synced file of img into place, and sets its reference. The caller holds the lock.
func (s *Store) install(img node.Image, tmp string) (node.Image, error) {
	if img.Created.IsZero() {
		img.Created = time.Now().UTC().Truncate(time.Second)
	}
	if err := os.Rename(tmp, s.blobPath(img.Digest)); err != nil {
		return img, errs.E("image.publish", errs.IO, "", err)
	}
	if err := (disk.OS{}).SyncDir(filepath.Dir(s.blobPath(img.Digest))); err != nil {
		return img, errs.E("image.publish", errs.IO, "", err)
	}
	return img, s.setReference(img)
}

// setReference durably points img.Reference at img. The caller holds the lock.
func (s *Store) setReference(img node.Image) error {
	before, _, err := s.Find(img.Reference)
	if err != nil && !errs.Is(err, errs.NotExist) && !errs.Is(err, errs.Corrupt) {
		return err
	}
	text, err := json.MarshalIndent(img, "", "  ")
	if err != nil {
		return errs.E("image.publish", errs.Invalid, "", err)
	}
	if err := atomicfile.Write(s.refPath(img.Reference), text); err != nil {
		return err
	}
	return s.drop(before.Digest)
}

// Tag gives the image ref the additional name alias.
func (s *Store) Tag(ref, alias string) error {
	unlock, err := s.lock()
	if err != nil {
		return err
	}
	defer unlock()
	img, _, err := s.Find(ref)
	if err != nil {
		return err
	}
	if img.Reference, err = Canonical(alias); err != nil {
		return err
	}
	return s.setReference(img)
}

// Add moves a trusted EROFS file from the store's filesystem into the store.
func (s *Store) Add(ref string, config *v1.ConfigFile, file string) (node.Image, error) {
	ref, err := Canonical(ref)
	if err != nil {
		return node.Image{}, err
	}
	return s.publish(describe(ref, config), file)
}

// drop removes the file of an image without references and users.
func (s *Store) drop(digest string) error {
	if digest == "" {
		return nil
	}
	images, err := s.Images(context.Background())
	if err != nil {
		return err
	}
	if slices.ContainsFunc(images, func(i node.Image) bool { return i.Digest == digest }) {
		return nil
	}
	if user, err := s.user(digest); user != "" || err != nil {
		return err
	}
	return s.removeFile(s.blobPath(digest))
}

func syncAndHash(path string) (digest string, size int64, err error) {
	f, err := os.Open(path)
	if err != nil {
		return "", 0, err
	}
	defer f.Close()
	if err := f.Sync(); err != nil {
		return "", 0, err
	}
	h := sha256.New()
	size, err = io.Copy(h, f)
	return "sha256:" + hex.EncodeToString(h.Sum(nil)), size, err
}
