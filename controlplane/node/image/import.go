package image

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// Import takes an image from source into the store as ref: the directory of an
// OCI layout, a tar of one, or what "docker save" writes; tars may be
// compressed with gzip. progress may be nil.
func (s *Store) Import(ctx context.Context, ref, source string, progress Progress) (node.Image, error) {
	ref, err := Canonical(ref)
	if err != nil {
		return node.Image{}, err
	}
	work, err := os.MkdirTemp(filepath.Join(s.dir, "tmp"), "import-")
	if err != nil {
		return node.Image{}, errs.E("image.import", errs.IO, "", err)
	}
	defer os.RemoveAll(work)
	say(progress, "reading "+source)
	img, err := load(source, work)
	if err != nil {
		return node.Image{}, err
	}
	config, err := img.ConfigFile()
	if err != nil {
		return node.Image{}, errs.E("image.import", errs.Invalid, "the image's configuration", err)
	}
	say(progress, "writing "+ref)
	tree := mutate.Extract(img)
	defer tree.Close()
	file := filepath.Join(work, "image.erofs")
	if err := writeErofs(ctx, file, work, tree); err != nil {
		return node.Image{}, err
	}
	out, err := s.publish(describe(ref, config), file)
	if err == nil {
		say(progress, fmt.Sprintf("%s: %d MiB", ref, out.Size>>20))
	}
	return out, err
}

func say(p Progress, line string) {
	if p != nil {
		p(line)
	}
}

// describe takes over what of an image's configuration concerns a sandbox.
func describe(ref string, c *v1.ConfigFile) node.Image {
	img := node.Image{
		Reference: ref, Created: c.Created.Time, WorkingDir: c.Config.WorkingDir, User: c.Config.User,
		Command: append(append([]string{}, c.Config.Entrypoint...), c.Config.Cmd...),
	}
	for _, e := range c.Config.Env {
		name, value, _ := strings.Cut(e, "=")
		img.Env = append(img.Env, node.Env{Name: name, Value: value})
	}
	return img
}

// load opens the image at source; work is for what has to be unpacked.
func load(source, work string) (v1.Image, error) {
	info, err := os.Stat(source)
	if err != nil {
		return nil, errs.E("image.import", errs.NotExist, "", err)
	}
	if info.IsDir() {
		return fromLayout(source)
	}
	docker, err := unpackLayout(source, filepath.Join(work, "layout"))
	if err != nil {
		return nil, errs.E("image.import", errs.Invalid, source, err).
			WithHint("use an OCI layout (directory or tar), or the output of docker save")
	}
	if !docker {
		return fromLayout(filepath.Join(work, "layout"))
	}
	img, err := tarball.Image(func() (io.ReadCloser, error) { return openTar(source) }, nil)
	if err != nil {
		return nil, errs.E("image.import", errs.Invalid, source, err).WithHint("save one image at a time")
	}
	return img, nil
}

// fromLayout finds the image of this machine's architecture in an OCI layout.
func fromLayout(dir string) (v1.Image, error) {
	index, err := layout.ImageIndexFromPath(dir)
	if err != nil {
		return nil, errs.E("image.import", errs.Invalid, "not an OCI layout", err)
	}
	img, err := pick(index, 0)
	if err != nil {
		return nil, errs.E("image.import", errs.Invalid, "", err)
	}
	return img, nil
}

// architecture is what images must be made for.
const architecture = runtime.GOARCH

const maxNesting = 4 // of indexes in indexes

func pick(index v1.ImageIndex, depth int) (v1.Image, error) {
	manifest, err := index.IndexManifest()
	if err != nil {
		return nil, err
	}
	var found []string
	for _, d := range manifest.Manifests {
		if d.MediaType.IsIndex() && depth < maxNesting {
			inner, err := index.ImageIndex(d.Digest)
			if err != nil {
				return nil, err
			}
			if img, err := pick(inner, depth+1); err == nil {
				return img, nil
			}
			continue
		}
		if !d.MediaType.IsImage() {
			continue
		}
		img, err := index.Image(d.Digest)
		if err != nil {
			return nil, err
		}
		config, err := img.ConfigFile()
		if err != nil {
			return nil, err
		}
		if config.OS == "linux" && config.Architecture == architecture || config.Architecture == "" {
			return img, nil
		}
		found = append(found, config.OS+"/"+config.Architecture)
	}
	return nil, fmt.Errorf("no image for linux/%s, only %v", architecture, found)
}

// openTar opens an archive, decompressed.
func openTar(path string) (io.ReadCloser, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	magic := make([]byte, 2)
	if _, err := f.ReadAt(magic, 0); err != nil && !errors.Is(err, io.EOF) {
		return nil, errors.Join(err, f.Close())
	}
	if !bytes.Equal(magic, []byte{0x1f, 0x8b}) {
		return f, nil
	}
	z, err := gzip.NewReader(f)
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return struct {
		io.Reader
		io.Closer
	}{z, f}, nil
}

// unpackLayout writes the files of a tar of an OCI layout below dir; docker
// tells that the archive is one of docker save without a layout in it.
func unpackLayout(source, dir string) (docker bool, err error) {
	in, err := openTar(source)
	if err != nil {
		return false, err
	}
	defer in.Close()
	if err := os.Mkdir(dir, 0o700); err != nil {
		return false, err
	}
	root, err := os.OpenRoot(dir) // names of an archive cannot leave it
	if err != nil {
		return false, err
	}
	defer root.Close()
	stream := tar.NewReader(in)
	for {
		h, err := stream.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return false, err
		}
		name := filepath.Clean(h.Name)
		docker = docker || name == "manifest.json"
		if h.Typeflag != tar.TypeReg || name != "index.json" && name != "oci-layout" && !strings.HasPrefix(name, "blobs/") {
			continue
		}
		if err := writeBelow(root, name, stream); err != nil {
			return false, err
		}
	}
	if _, err := root.Stat("index.json"); err == nil {
		return false, nil
	}
	if !docker {
		return false, errors.New("neither index.json nor manifest.json in the archive")
	}
	return true, nil
}

func writeBelow(root *os.Root, name string, content io.Reader) error {
	if err := root.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		return err
	}
	f, err := root.Create(name)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, content)
	return errors.Join(err, f.Close())
}
