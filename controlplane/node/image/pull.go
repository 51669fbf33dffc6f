package image

import (
	"context"
	"net/http"
	"os"
	"path/filepath"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// Registries is a way to reach OCI registries.
type Registries struct {
	Transport http.RoundTripper
	Keychain  authn.Keychain
}

// Open fetches the manifest of source for this host's architecture. Layers are
// downloaded when they are read.
func (r Registries) Open(ctx context.Context, source string) (v1.Image, error) {
	ref, err := name.ParseReference(source)
	if err != nil {
		return nil, errs.E("", errs.Invalid, "", err).WithHint("use [REGISTRY/]NAME[:TAG][@DIGEST]")
	}
	img, err := remote.Image(ref, remote.WithContext(ctx), remote.WithTransport(r.Transport),
		remote.WithAuthFromKeychain(r.Keychain), remote.WithPlatform(v1.Platform{OS: "linux", Architecture: architecture}))
	if err == nil {
		_, err = runnableConfig(img)
	}
	if err != nil {
		return nil, errs.E("", errs.IO, "cannot pull "+source, err)
	}
	return img, nil
}

// Pull stores the registry image source as ref. progress may be nil.
func (s *Store) Pull(ctx context.Context, ref, source string, from Registries, progress Progress) (node.Image, error) {
	ref, err := Canonical(ref)
	if err != nil {
		return node.Image{}, err
	}
	img, err := from.Open(ctx, source)
	if err != nil {
		return node.Image{}, err
	}
	work, err := os.MkdirTemp(filepath.Join(s.dir, "tmp"), "pull-")
	if err != nil {
		return node.Image{}, errs.E("image.pull", errs.IO, "", err)
	}
	defer os.RemoveAll(work)
	return s.convert(ctx, ref, img, work, progress)
}
