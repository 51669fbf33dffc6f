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
	return s.convert(ctx, ref, img, work, progress)
}

// convert stores img as ref, using the directory work for temporary files.
func (s *Store) convert(ctx context.Context, ref string, img v1.Image, work string, progress Progress) (node.Image, error) {
	config, err := runnableConfig(img)
	if err != nil {
		return node.Image{}, errs.E("image.import", errs.Invalid, "", err)
	}
	say(progress, "writing "+ref)
	file := filepath.Join(work, "image.erofs")
	if err := flatten(ctx, img, work, file, progress); err != nil {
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
	found := candidates{images: map[v1.Hash]v1.Image{}}
	if err := found.collect(index, 0); err != nil {
		return nil, errs.E("image.import", errs.Invalid, "", err)
	}
	if len(found.images) > 1 {
		return nil, errs.E("image.import", errs.Invalid, fmt.Sprintf("the layout has %d images for linux/%s", len(found.images), architecture), nil).
			WithHint("save one image at a time")
	}
	for _, img := range found.images {
		return img, nil
	}
	return nil, errs.E("image.import", errs.Invalid, fmt.Sprintf("no image for linux/%s, only %v", architecture, found.others), nil)
}

// architecture is what images must be made for.
const architecture = runtime.GOARCH

const maxNesting = 4 // of indexes in indexes

func runsHere(system, arch string) bool {
	return system == "linux" && arch == architecture || arch == ""
}

// runnableConfig returns the configuration of an image that this host can run.
func runnableConfig(img v1.Image) (*v1.ConfigFile, error) {
	c, err := img.ConfigFile()
	if err == nil && !runsHere(c.OS, c.Architecture) {
		err = fmt.Errorf("the image is for %s/%s, but this host needs linux/%s", c.OS, c.Architecture, architecture)
	}
	return c, err
}

// candidates are the images of a layout.
type candidates struct {
	images map[v1.Hash]v1.Image // for this host, by the digest of their configuration
	others []string             // the platforms of the rest
}

func (c *candidates) collect(index v1.ImageIndex, depth int) error {
	manifest, err := index.IndexManifest()
	if err != nil {
		return err
	}
	for _, d := range manifest.Manifests {
		var err error
		switch {
		case d.Platform != nil && !runsHere(d.Platform.OS, d.Platform.Architecture):
			c.others = append(c.others, d.Platform.String())
		case d.MediaType.IsImage():
			err = c.add(index, d.Digest)
		case d.MediaType.IsIndex() && depth < maxNesting:
			var inner v1.ImageIndex
			if inner, err = index.ImageIndex(d.Digest); err == nil {
				err = c.collect(inner, depth+1)
			}
		}
		if err != nil && !errors.Is(err, os.ErrNotExist) { // a layout may omit blobs
			return err
		}
	}
	return nil
}

func (c *candidates) add(index v1.ImageIndex, digest v1.Hash) error {
	img, err := index.Image(digest)
	if err != nil {
		return err
	}
	manifest, err := img.Manifest()
	if err != nil {
		return err
	}
	for want, compute := range map[v1.Hash]func() (v1.Hash, error){digest: img.Digest, manifest.Config.Digest: img.ConfigName} {
		if got, err := compute(); err != nil || got != want {
			return errors.Join(fmt.Errorf("blob %s is damaged", want), err)
		}
	}
	config, err := img.ConfigFile()
	if err != nil {
		return err
	}
	if runsHere(config.OS, config.Architecture) {
		c.images[manifest.Config.Digest] = img
	} else {
		c.others = append(c.others, config.OS+"/"+config.Architecture)
	}
	return nil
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
