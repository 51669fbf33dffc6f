package builder

import (
	"archive/tar"
	"bufio"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/image"
	"agentdrive/controlplane/node/network"
	"agentdrive/internal/errs"
)

// Dockerfiles written for the public platform copy /sandbox-api out of this
// image. Our sandboxes already serve that API, so they get a script that waits.
var sandboxAPIImage = regexp.MustCompile(`^[^/]+/blaxel-ai/sandbox([:@].*)?$`)

const sandboxAPIScript = "#!/bin/sh\n# The sandbox's init process serves the API.\nexec sleep 2147483647\n"

// loadBase puts the image ref into the layer cache and returns its name there, with its configuration.
// Images on this host take precedence over registries.
func (j *job) loadBase(ctx context.Context, ref string) (string, v1.Config, error) {
	for _, name := range node.ImageCandidates(j.Workspace, ref) {
		// FROM python must not mean a sandbox that happens to be named python.
		if name == node.PrivateImage(j.Workspace, "sandbox/"+ref) {
			continue
		}
		if j.fetch != nil {
			if err := j.fetch(ctx, name); errs.Is(err, errs.NotExist) {
				continue
			} else if err != nil {
				return "", v1.Config{}, err
			}
		}
		img, file, err := j.images.Find(name)
		if errs.Is(err, errs.NotExist) || errs.Is(err, errs.Invalid) {
			continue
		}
		if err != nil {
			return "", v1.Config{}, err
		}
		config := v1.Config{Cmd: img.Command, WorkingDir: img.WorkingDir, User: img.User}
		for _, e := range img.Env {
			config.Env = append(config.Env, e.Name+"="+e.Value)
		}
		j.stored[cacheName(fmt.Sprint(img))] = file
		return j.load(ctx, ref, fmt.Sprint(img), config, func(l layout.Path) error {
			return appendFlatImage(l, config, func(w io.Writer) error { return image.Export(ctx, file, w) })
		})
	}
	if strings.HasPrefix(ref, "blaxel/") || strings.HasPrefix(ref, "sandbox/") {
		return "", v1.Config{}, fmt.Errorf("no image %s on this host; base images are made by `agentdrive image build-base`", ref)
	}
	if sandboxAPIImage.MatchString(ref) {
		return j.load(ctx, ref, sandboxAPIScript, v1.Config{}, func(l layout.Path) error { return appendFlatImage(l, v1.Config{}, writeSandboxAPI) })
	}
	transport := j.settings.Transport()
	defer transport.CloseIdleConnections()
	transport.Proxy, transport.DialContext = nil, network.TenantDialer(j.settings.allow).DialContext
	img, err := image.Registries{Transport: transport, Keychain: j.project.logins}.Open(ctx, ref)
	if err != nil {
		return "", v1.Config{}, err
	}
	digest, err := img.Digest()
	if err != nil {
		return "", v1.Config{}, err
	}
	file, err := img.ConfigFile()
	if err != nil {
		return "", v1.Config{}, err
	}
	version := digest.String()
	// The translation runs the triggers, and buildah would discard changes to the volumes.
	if plain := file.Config; len(plain.OnBuild)+len(plain.Volumes) > 0 {
		plain.OnBuild, plain.Volumes, version = nil, nil, version+" plain"
		if img, err = mutate.Config(img, plain); err != nil {
			return "", v1.Config{}, err
		}
	}
	return j.load(ctx, ref, version, file.Config, func(l layout.Path) error { return l.AppendImage(img) })
}

const (
	cachePrefix = "localhost/base:"
	defaultPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
)

func cacheName(version string) string {
	return fmt.Sprintf("%s%.12x", cachePrefix, sha256.Sum256([]byte(version)))
}

// shareBase writes out.diff and sets its base. The changed files are the tenant's, so they
// are unpacked on the build's disk, and packed in its container.
func (j *job) shareBase(ctx context.Context, out *output, newBase string) error {
	base, key, err := j.baseFile(ctx, newBase)
	if err != nil {
		return err
	}
	dir := filepath.Join(j.box.Input, "diff")
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	if err := image.UnpackDiff(ctx, out.file, base, filepath.Join(dir, "root")); err != nil {
		return err
	}
	if _, err := j.pack(ctx, out.diff, `ulimit -f "$2"; mkfs.erofs --quiet /proc/self/fd/3 "$1" >&2`, "/input/diff/root"); err != nil {
		return err
	}
	out.base, out.baseKey = base, key
	return nil
}

// baseFile returns the result's base as a complete EROFS file. If the store has none, it writes newFile.
func (j *job) baseFile(ctx context.Context, newFile string) (file, key string, err error) {
	key = node.PrivateImage(j.Workspace, j.base)
	if file = j.stored[j.base]; file != "" {
		if below, err := image.BaseFile(file); below == "" {
			return file, key, err
		}
	}
	if file, err = j.images.FindBase(key); file != "" || err != nil {
		return file, key, err
	}
	_, err = j.export(ctx, j.base, newFile)
	return newFile, key, err
}

// load has buildah unpack the layout that write fills, unless that version is cached. It passes config on.
func (j *job) load(ctx context.Context, ref, version string, config v1.Config, write func(layout.Path) error) (string, v1.Config, error) {
	name := cacheName(version)
	fmt.Fprintf(j.Log, "Using %s as %s\n", ref, name)
	if slices.Contains(j.cached, name) {
		return name, config, nil
	}
	dir := filepath.Join(j.box.Input, "base")
	defer os.RemoveAll(dir)
	l, err := layout.Write(dir, empty.Index)
	if err == nil {
		err = write(l)
	}
	if err == nil {
		_, err = j.script(ctx, nil, `id=$(buildah pull --quiet oci:/input/base); buildah tag "$id" "$1"`, name)
	}
	if err != nil {
		return "", config, fmt.Errorf("load %s: %w", ref, err)
	}
	j.cached = append(j.cached, name)
	return name, config, nil
}

func writeSandboxAPI(w io.Writer) error {
	out := tar.NewWriter(w)
	if err := out.WriteHeader(&tar.Header{Name: "sandbox-api", Mode: 0o755, Size: int64(len(sandboxAPIScript))}); err != nil {
		return err
	}
	_, err := io.WriteString(out, sandboxAPIScript)
	return errors.Join(err, out.Close())
}

// appendFlatImage adds an image with one uncompressed layer to a layout.
func appendFlatImage(l layout.Path, config v1.Config, writeTar func(io.Writer) error) error {
	blobs := filepath.Join(string(l), "blobs", "sha256")
	if err := os.MkdirAll(blobs, 0o755); err != nil {
		return err
	}
	f, err := os.CreateTemp(blobs, "")
	if err != nil {
		return err
	}
	hash := sha256.New()
	w := bufio.NewWriterSize(io.MultiWriter(f, hash), 1<<20)
	if err := errors.Join(writeTar(w), w.Flush(), f.Close()); err != nil {
		return err
	}
	blob := filepath.Join(blobs, fmt.Sprintf("%x", hash.Sum(nil)))
	if err := os.Rename(f.Name(), blob); err != nil {
		return err
	}
	if !slices.ContainsFunc(config.Env, func(e string) bool { return strings.HasPrefix(e, "PATH=") }) {
		config.Env = append(config.Env, "PATH="+defaultPath)
	}
	img, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{OS: "linux", Architecture: runtime.GOARCH, Config: config, RootFS: v1.RootFS{Type: "layers"}})
	if err == nil {
		img, err = mutate.AppendLayers(img, tarLayer(blob))
	}
	if err != nil {
		return err
	}
	return l.AppendImage(mutate.ConfigMediaType(mutate.MediaType(img, types.OCIManifestSchema1), types.OCIConfigJSON))
}

// tarLayer is a v1.Layer for an uncompressed file that is named by its digest.
// The library's own file layers always compress, which would dominate a build.
type tarLayer string

func (l tarLayer) Digest() (v1.Hash, error)             { return v1.NewHash("sha256:" + filepath.Base(string(l))) }
func (l tarLayer) DiffID() (v1.Hash, error)             { return l.Digest() }
func (l tarLayer) Compressed() (io.ReadCloser, error)   { return os.Open(string(l)) }
func (l tarLayer) Uncompressed() (io.ReadCloser, error) { return l.Compressed() }
func (l tarLayer) MediaType() (types.MediaType, error)  { return types.OCIUncompressedLayer, nil }

func (l tarLayer) Size() (int64, error) {
	info, err := os.Stat(string(l))
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}
