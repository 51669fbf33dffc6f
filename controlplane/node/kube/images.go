package kube

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/builder"
	"agentdrive/controlplane/node/image"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

const keptTags = 5 // of each built image, besides latest and those in use

// stored is the record of an image whose content is in a registry.
type stored struct {
	node.Image
	Source string // by digest
	Shared string `json:",omitempty"` // the value in Settings.Images that it was resolved from
}

// catalog is the cluster's list of images. It implements agent.Images.
type catalog struct {
	records *kernel.Collection[stored, struct{}]
	from    image.Registries
	ready   chan struct{} // closed after the first attempt of share
}

func imageRecords(r kernel.Records) *kernel.Collection[stored, struct{}] {
	return kernel.NewCollection[stored, struct{}](r, "image")
}

// SharedImages returns Settings.Images by the digests to which the leader has pinned them.
func SharedImages(ctx context.Context, r kernel.Records) (sources []string, err error) {
	all, err := (&catalog{records: imageRecords(r)}).all(ctx)
	for _, img := range all {
		if img.Shared != "" {
			sources = append(sources, img.Source)
		}
	}
	return sources, err
}

func recordName(ref string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(ref))) }

func (c *catalog) get(ctx context.Context, ref string) (stored, error) {
	ref, err := image.Canonical(ref)
	if err != nil {
		return stored{}, errs.E("", errs.NotExist, "", err)
	}
	r, err := c.records.Get(ctx, scope, recordName(ref))
	if err != nil {
		return stored{}, err
	}
	return r.Spec, nil
}

func (c *catalog) find(ctx context.Context, workspace, ref string) (stored, error) {
	for _, candidate := range node.ImageCandidates(workspace, ref) {
		if img, err := c.get(ctx, candidate); !errs.Is(err, errs.NotExist) {
			return img, err
		}
	}
	return stored{}, errs.E("", errs.NotExist, "no image "+ref+" in this cluster", nil)
}

func (c *catalog) put(ctx context.Context, img stored) error {
	return c.records.SetSpec(ctx, scope, recordName(img.Reference), img)
}

func (c *catalog) remove(ctx context.Context, ref string) error {
	r, err := c.records.Get(ctx, scope, recordName(ref))
	if err != nil {
		return err
	}
	return c.records.Remove(ctx, r)
}

func (c *catalog) all(ctx context.Context) (all []stored, err error) {
	err = c.records.Each(ctx, scope, func(r *kernel.Resource[stored, struct{}]) error {
		all = append(all, r.Spec)
		return nil
	})
	slices.SortFunc(all, func(a, b stored) int { return strings.Compare(a.Reference, b.Reference) })
	return all, err
}

// Images implements agent.Images.
func (c *catalog) Images(ctx context.Context) (images []node.Image, err error) {
	select {
	case <-c.ready:
	case <-ctx.Done():
	}
	all, err := c.all(ctx)
	for _, img := range all {
		images = append(images, img.Image)
	}
	return images, err
}

// share makes the shared images those of the settings, however long it takes.
func (c *catalog) share(ctx context.Context, wanted map[string]string, prePull func(context.Context) error, log *slog.Logger) {
	attempted := sync.OnceFunc(func() { close(c.ready) })
	for {
		err := c.shareOnce(ctx, wanted)
		attempted()
		err = errors.Join(err, prePull(ctx))
		if err == nil || ctx.Err() != nil {
			return
		}
		log.Warn("cannot resolve or pre-pull the shared images; will retry", "err", err)
		_ = retry.Sleep(ctx, 10*time.Second)
	}
}

func (c *catalog) shareOnce(ctx context.Context, wanted map[string]string) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	all, err := c.all(ctx)
	if err != nil {
		return err
	}
	current := map[string]string{}
	for _, img := range all {
		current[img.Reference] = img.Shared
		if img.Shared != "" && wanted[img.Reference] == "" {
			err = errors.Join(err, c.remove(ctx, img.Reference))
		}
	}
	for ref, source := range wanted {
		if current[ref] != source {
			img, pinned, lookupErr := c.from.Describe(ctx, ref, source)
			if lookupErr == nil {
				lookupErr = c.put(ctx, stored{img, pinned, source})
			}
			err = errors.Join(err, lookupErr)
		}
	}
	return err
}

// registryBuilder builds in this process and pushes the result. The local store
// only caches base images.
type registryBuilder struct {
	*Backend
	open func() (*builder.Builder, error)

	fetching sync.Mutex // guards what follows
	local    *builder.Builder
	fetched  map[string]string // reference -> the Source that the local store has
}

// Builder returns a node.Builder whose images go to Settings.Registry. The first
// build calls open, so that a takeover does not wait for it.
func (b *Backend) Builder(open func() (*builder.Builder, error)) node.Builder {
	return &registryBuilder{Backend: b, open: open, fetched: map[string]string{}}
}

func (r *registryBuilder) prepare() error {
	r.fetching.Lock()
	defer r.fetching.Unlock()
	if r.local != nil {
		return nil
	}
	local, err := r.open()
	if err != nil {
		return fmt.Errorf("set up builds, which need a privileged container: %w", err)
	}
	r.local, local.Fetch = local, r.fetch
	return nil
}

func (r *registryBuilder) fetch(ctx context.Context, ref string) error {
	img, err := r.catalog.get(ctx, ref)
	if err != nil {
		return err
	}
	r.fetching.Lock()
	defer r.fetching.Unlock()
	if _, _, err := r.local.Images.Find(ref); err == nil && r.fetched[img.Reference] == img.Source {
		return nil
	}
	if _, err = r.local.Images.Pull(ctx, ref, img.Source, r.Registries, nil); err == nil {
		r.fetched[img.Reference] = img.Source
	}
	return err
}

func (r *registryBuilder) Build(ctx context.Context, in node.Build) error {
	if err := r.prepare(); err != nil {
		return err
	}
	if err := r.local.Build(ctx, in); err != nil {
		return err
	}
	ref := node.PrivateImage(in.Workspace, in.Image)
	repository, _, _ := strings.Cut(ref, ":")
	defer r.local.Images.Remove(repository)
	defer r.local.Images.Remove(ref)
	fmt.Fprintln(in.Log, "Pushing image", in.Image)
	pushed, err := r.local.Images.Push(ctx, ref, r.Registry+"/"+in.Workspace+"/"+in.Image, r.Registries)
	if err != nil {
		return err
	}
	var img stored
	if img.Image, img.Source, err = r.Registries.Describe(ctx, ref, pushed); err != nil {
		return err
	}
	for _, img.Reference = range []string{ref, repository + ":latest"} {
		if err := r.catalog.put(ctx, img); err != nil {
			return err
		}
	}
	return r.prune(ctx, in, repository)
}

func (r *registryBuilder) inUse(img stored) bool {
	return slices.ContainsFunc(r.pods.all(), func(p *pod) bool { return p.image == img.Source })
}

func (r *registryBuilder) prune(ctx context.Context, in node.Build, repository string) error {
	tags, err := r.catalog.all(ctx)
	tags = slices.DeleteFunc(tags, func(i stored) bool {
		return !strings.HasPrefix(i.Reference, repository+":") || i.Reference == repository+":latest"
	})
	slices.SortFunc(tags, func(a, b stored) int { return b.Created.Compare(a.Created) })
	for _, old := range tags[min(keptTags, len(tags)):] {
		if !r.inUse(old) && !slices.Contains(in.Keep, strings.TrimPrefix(old.Reference, node.PrivateImage(in.Workspace, ""))) {
			err = errors.Join(err, r.catalog.remove(ctx, old.Reference))
		}
	}
	return err
}

func (r *registryBuilder) RemoveImage(workspace, ref string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	img, err := r.catalog.get(ctx, node.PrivateImage(workspace, ref))
	if err != nil {
		return err
	} else if r.inUse(img) {
		return errs.E("", errs.Busy, "image "+ref+" is in use", nil).WithHint("delete the sandboxes that use it first")
	}
	return r.catalog.remove(ctx, img.Reference)
}
