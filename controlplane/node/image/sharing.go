package image

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"agentdrive/controlplane/node"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
)

// baseLink is stored beside an image file that holds only its differences from a base.
// It is written before that file and removed after it. A base has no base itself.
type baseLink struct {
	File string // the name of the base's file in the same directory
	Key  string // for FindBase
}

const linkSuffix = ".base"

func readLink(file string) (link baseLink, err error) {
	err = atomicfile.ReadJSON("image.read", file+linkSuffix, &link, "remove the image and build it again")
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return link, err
}

// BaseFile returns the EROFS file that belongs below a stored image's file in an overlay, or "" if that file is complete.
func BaseFile(file string) (string, error) {
	link, err := readLink(file)
	if err != nil || link.File == "" {
		return "", err
	}
	return filepath.Join(filepath.Dir(file), link.File), nil
}

// FindBase returns the file of a base that AddOnBase has stored under key, or "".
func (s *Store) FindBase(key string) (string, error) {
	return s.findBase(func(link baseLink) bool { return link.Key == key })
}

func (s *Store) findBase(matches func(baseLink) bool) (string, error) {
	dir := filepath.Join(s.dir, "blobs")
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), linkSuffix) {
			continue
		}
		link, err := readLink(filepath.Join(dir, e.Name()))
		if err != nil && !errs.Is(err, errs.Corrupt) { // an image with a damaged link has no use for its base
			return "", err
		}
		if link.File != "" && matches(link) {
			return filepath.Join(dir, link.File), nil
		}
	}
	return "", err
}

// AddOnBase is like Add for an EROFS file of the result of UnpackDiff. All bases of one key must have the same files.
// base is a complete image: a file of the store, or a trusted file that moves into the store unless key has a base already.
func (s *Store) AddOnBase(ctx context.Context, ref string, config *v1.ConfigFile, diff, base, key string) (node.Image, error) {
	ref, err := Canonical(ref)
	if err != nil {
		return node.Image{}, err
	}
	stored := base
	if base != s.blobPath(digestOf(base)) {
		unlock, err := s.newBases.Lock(ctx, key) // simultaneous builds each bring a copy
		if err != nil {
			return node.Image{}, err
		}
		defer unlock()
		if base, stored, err = s.placeBase(base, key); err != nil {
			return node.Image{}, err
		}
	}
	img := describe(ref, config)
	if img.Digest, img.Size, err = syncAndHash(diff); err != nil {
		return img, err
	}
	img.Digest = fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(img.Digest+digestOf(stored))))
	link, err := json.Marshal(baseLink{File: filepath.Base(stored), Key: key})
	if err != nil {
		return img, err
	}
	unlock, err := s.lock()
	if err != nil {
		return img, err
	}
	defer unlock()
	if err := os.Rename(base, stored); err != nil { // for a stored base, this checks that nobody has removed it meanwhile
		return img, err
	}
	if err = atomicfile.Write(s.blobPath(img.Digest)+linkSuffix, link); err == nil {
		img, err = s.install(img, diff)
	}
	if err != nil {
		err = errors.Join(err, s.drop(img.Digest), s.drop(digestOf(stored)))
	}
	return img, err
}

// placeBase returns where the base of key is, which is file if the store has none, and where it belongs.
func (s *Store) placeBase(file, key string) (current, stored string, err error) {
	if stored, err = s.FindBase(key); stored != "" || err != nil {
		return stored, stored, err
	}
	digest, _, err := syncAndHash(file)
	return file, s.blobPath(digest), err
}

func digestOf(file string) string {
	return "sha256:" + strings.TrimSuffix(filepath.Base(file), ".erofs")
}

// removeFile removes an image's file unless it is the base of another image, and then drops its own base.
func (s *Store) removeFile(file string) error {
	if needed, err := s.findBase(func(link baseLink) bool { return link.File == filepath.Base(file) }); needed != "" || err != nil {
		return err
	}
	link, _ := readLink(file) // an image with a damaged link must be removable
	if err := os.RemoveAll(file); err != nil {
		return errs.E("image.drop", errs.IO, "", err)
	}
	if err := os.RemoveAll(file + linkSuffix); err != nil || link.File == "" {
		return err
	}
	return s.drop(digestOf(link.File))
}
