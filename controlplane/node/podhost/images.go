package podhost

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/image"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

const (
	pullLimit     = 30 * time.Minute
	keepImagesFor = 24 * time.Hour // after the last start
)

// images are the disks of a node's machines. Saved memory needs the same bytes on every node, which
// the conversion gives for the same digest.
type images struct {
	ctx     context.Context // of conversions, which go on when their requests give up
	store   *image.Store
	from    image.Registries
	pulling singleflight.Group
	used    sync.Map // reference -> time.Time
}

func openImages(ctx context.Context, dir string, from image.Registries) (*images, error) {
	if err := os.RemoveAll(filepath.Join(dir, "tmp")); err != nil { // of an agent that was killed
		return nil, err
	}
	store, err := image.Open(dir)
	return &images{ctx: ctx, store: store, from: from}, err
}

func (i *images) get(ctx context.Context, source string) (node.Image, error) {
	ref := fmt.Sprintf("pod:%x", sha256.Sum256([]byte(source)))
	i.used.Store(ref, time.Now())
	pulled := i.pulling.DoChan(ref, func() (any, error) {
		if img, _, err := i.store.Find(ref); err == nil {
			return img, nil
		}
		ctx, cancel := context.WithTimeout(i.ctx, pullLimit)
		defer cancel()
		return i.store.Pull(ctx, ref, source, i.from, nil)
	})
	select {
	case result := <-pulled:
		if result.Err != nil { // a pull that breaks off looks like a damaged layer
			return node.Image{}, errs.E("", errs.IO, "the node cannot convert the image", result.Err)
		}
		return result.Val.(node.Image), nil
	case <-ctx.Done():
		return node.Image{}, ctx.Err()
	}
}

// keep converts the shared images in advance, and removes those that are no longer used.
func (i *images) keep(shared func(context.Context) ([]string, error), log *slog.Logger) {
	for ok := true; ok; ok = retry.Sleep(i.ctx, time.Minute) == nil {
		sources, err := shared(i.ctx)
		for _, source := range sources {
			_, pullErr := i.get(i.ctx, source)
			err = errors.Join(err, pullErr)
		}
		if err = errors.Join(err, i.prune()); err != nil && i.ctx.Err() == nil {
			log.Warn("cannot update the images of virtual machines; will retry", "err", err)
		}
	}
}

func (i *images) prune() error {
	all, err := i.store.Images(i.ctx)
	for _, img := range all {
		if used, _ := i.used.LoadOrStore(img.Reference, time.Now()); time.Since(used.(time.Time)) > keepImagesFor {
			if removeErr := i.store.RemoveUnused(img.Reference); !errs.Is(removeErr, errs.Busy) {
				err = errors.Join(err, removeErr)
			}
		}
	}
	return err
}
