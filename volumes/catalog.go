package volumes

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/volumes/internal/record"
)

// cleanupTimeout bounds the undoing of a step that failed or was canceled.
const cleanupTimeout = 10 * time.Second

const versionWait = 5 * time.Second

// Config says how to reach a cluster.
type Config struct {
	Servers []string // metadata servers
	Network rpc.Network
	Key     *trust.Key
	Log     *slog.Logger // default slog.Default()
	// Token, from Catalog.Delegate, can take the place of Key. The catalog can then
	// only Get, Await, Open and Release the volume that the token holds.
	Token string
}

// Catalog manages the volumes of a cluster. It needs no control plane. Calls wait
// for the servers until their context ends. Safe for concurrent use.
type Catalog struct {
	cfg    Config
	meta   *metaclient.Client
	holder meta.TokenID // of cfg.Token
}

// NewCatalog returns a catalog that connects on first use.
func NewCatalog(cfg Config) (*Catalog, error) {
	c := &Catalog{cfg: cfg}
	client := metaclient.Config{Servers: cfg.Servers, Network: cfg.Network, Key: cfg.Key}
	var err error
	switch {
	case cfg.Key != nil:
	case cfg.Token != "":
		var claims capability.Claims
		claims, client.Server, err = capability.Parse(cfg.Token)
		c.holder = claims.ID
	default:
		err = errs.E("", errs.Refused, "volumes need the cluster key", nil).WithHint("name the key file with --key")
	}
	if err != nil {
		return nil, err
	}
	if c.meta, err = metaclient.New(client); err != nil {
		return nil, err
	}
	c.meta.WatchMap(nil)
	return c, nil
}

// Holder returns the ID of Config.Token, and false if the catalog has the key.
func (c *Catalog) Holder() (meta.TokenID, bool) { return c.holder, c.delegated() }

// Close closes the connections. Close all disks first.
func (c *Catalog) Close() error { return c.meta.Close() }

// Create makes a volume, or returns errs.Exist. If fill is not nil, it writes the
// initial content before anyone else can attach the volume. If the caller crashes,
// the volume stays in PhaseCreating and can only be deleted.
func (c *Catalog) Create(ctx context.Context, ref Ref, m Meta, spec Spec, fill func(*Disk) error) (*Volume, error) {
	return c.create(ctx, ref, m, spec, func(v *Volume) (*Volume, error) { return c.provision(ctx, v, fill) })
}

// create stores a record in PhaseCreating, and removes the volume unless provision makes it ready.
func (c *Catalog) create(ctx context.Context, ref Ref, m Meta, spec Spec, provision func(*Volume) (*Volume, error)) (v *Volume, err error) {
	if err := (Ref{strings.TrimPrefix(ref.Workspace, HiddenWorkspace("")), ref.Name}).Check(); err != nil {
		return nil, err
	}
	if spec.Size, err = roundSize(spec.Size); err != nil {
		return nil, err
	}
	if err := c.checkVersion(ctx); err != nil {
		return nil, err
	}
	m.CreatedAt = time.Now().UTC()
	m.UpdatedAt = m.CreatedAt
	uid := strings.ToLower(rand.Text()[:meta.HiddenDriveIDLen])
	v = &Volume{Format: recordFormat, Ref: ref, UID: uid, Meta: m, Spec: spec, Phase: PhaseCreating}
	if err := c.put(ctx, v); errs.Is(err, errs.Exist) {
		return nil, errs.E("", errs.Exist, "volume "+ref.Name+" already exists", nil).WithHint("choose another name")
	} else if err != nil {
		return nil, err
	}
	ready, err := provision(v)
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
		defer cancel()
		return nil, errors.Join(err, c.abandon(ctx, v))
	}
	return ready, nil
}

// checkVersion refuses a cluster that can neither discard nor compact. A new
// cluster needs a moment to commit its version.
func (c *Catalog) checkVersion(ctx context.Context) error {
	for deadline := time.Now().Add(versionWait); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		var m meta.MapReply
		if err := c.meta.Leader(ctx, 0, meta.CallMap, &meta.MapCall{Fresh: true}, &m); err != nil || m.ClusterVersion >= meta.GateVolumes {
			return err
		}
	}
	return errs.E("", errs.Version, "volumes need cluster version 2", nil).WithHint("upgrade and start all metadata servers")
}

func (c *Catalog) provision(ctx context.Context, v *Volume, fill func(*Disk) error) (*Volume, error) {
	if err := c.meta.Leader(ctx, 0, meta.CallCreate, &meta.DriveCall{Name: v.driveName(), IfNotExists: true}, new(meta.DriveInfo)); err != nil {
		return nil, err
	}
	if fill != nil {
		d, err := c.Open(ctx, v.Ref, OpenOptions{Holder: "its creator", creating: v.UID})
		if err != nil {
			return nil, err
		}
		if err := errors.Join(fill(d), d.Close(ctx)); err != nil {
			return nil, err
		}
	}
	return c.markReady(ctx, v, func(*Volume) {})
}

// markReady ends a creation, in one step with the last change to the record.
func (c *Catalog) markReady(ctx context.Context, v *Volume, change func(*Volume)) (*Volume, error) {
	return c.modify(ctx, v.Ref, func(now *Volume) error {
		if now.UID != v.UID || now.Phase == PhaseDeleting {
			return errs.E("", errs.NotExist, "volume "+v.Name+" was deleted during its creation", nil)
		}
		if now.Phase == PhaseCreating {
			change(now)
		}
		now.Phase = PhaseReady
		return nil
	})
}

// abandon removes a volume whose creation failed. It keeps one that became ready
// although the reply was lost: someone may have attached it.
func (c *Catalog) abandon(ctx context.Context, v *Volume) error {
	now, err := c.modify(ctx, v.Ref, func(now *Volume) error {
		if now.UID == v.UID && now.Phase == PhaseCreating {
			now.Phase = PhaseDeleting
		}
		return nil
	})
	if err != nil && !errs.Is(err, errs.NotExist) || err == nil && now.UID == v.UID && now.Phase == PhaseReady {
		return err
	}
	return c.remove(ctx, v)
}

// Update changes a volume's description, and grows it unless size is 0. describe
// may be nil, and may be called more than once. A holder applies the new size in
// the background: see Holder.Size.
func (c *Catalog) Update(ctx context.Context, ref Ref, size uint64, describe func(*Meta)) (v *Volume, err error) {
	if size != 0 {
		if size, err = roundSize(size); err != nil {
			return nil, err
		}
	}
	return c.modify(ctx, ref, func(v *Volume) error {
		if size != 0 && size < v.Spec.Size {
			return errs.E("", errs.Invalid, fmt.Sprintf("cannot shrink volume %s from %d MiB to %d MiB", v.Name, v.Spec.Size>>20, size>>20), nil).
				WithHint("create a smaller volume and copy the files")
		}
		if describe != nil {
			describe(&v.Meta)
		}
		v.Spec.Size, v.Meta.UpdatedAt = max(v.Spec.Size, size), time.Now().UTC()
		return nil
	})
}

// Delete removes a volume and its data. It returns errs.Busy for an attached
// volume unless force is set. Repeating it completes an interrupted deletion.
func (c *Catalog) Delete(ctx context.Context, ref Ref, force bool) (*Volume, error) {
	return c.delete(ctx, ref, "", force)
}

// DeleteUnused is Delete, without force, for a volume that the caller has examined.
// It returns errs.NotExist if another volume has taken the name since.
func (c *Catalog) DeleteUnused(ctx context.Context, v *Volume) (*Volume, error) {
	return c.delete(ctx, v.Ref, v.UID, false)
}

func (c *Catalog) delete(ctx context.Context, ref Ref, uid string, force bool) (*Volume, error) {
	v, err := c.modify(ctx, ref, func(v *Volume) error {
		if uid != "" && v.UID != uid {
			return errs.E("", errs.NotExist, "volume "+ref.Name+" was deleted and created again meanwhile", nil)
		}
		if v.Phase == PhaseReady && v.Status.Holder != nil && !force {
			return v.errAttached().WithHint("detach it first")
		}
		if v.Phase == PhaseReady && v.isReserved() && !force {
			return v.errReserved("give up its memory with `agentdrive volume delete --force`")
		}
		if v.Phase == PhaseReady && !force { // it may have a holder that a recovery has forgotten
			if _, err := c.nextSerial(ctx, v, false); err != nil && !errs.Is(err, errs.NotExist) {
				return err
			}
		}
		v.Phase, v.Meta.UpdatedAt = PhaseDeleting, time.Now().UTC()
		return nil
	})
	if err != nil {
		return nil, err
	}
	return v, c.remove(ctx, v)
}

// remove deletes the drive before the record, so that a crash leaks nothing.
func (c *Catalog) remove(ctx context.Context, v *Volume) error {
	err := c.meta.Leader(ctx, 0, meta.CallDelete, &meta.DriveCall{Name: v.driveName(), Force: true}, &meta.Empty{})
	for err == nil || errs.Is(err, errs.NotExist) || errs.Is(err, errs.Again) {
		now, getErr := c.Get(ctx, v.Ref)
		if errs.Is(getErr, errs.NotExist) || getErr == nil && now.UID != v.UID {
			return nil
		} else if getErr != nil {
			return getErr
		}
		err = record.Delete(ctx, c.meta, v.key(), now.revision)
	}
	return err
}
