package volumes

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"os"
	"time"

	"agentdrive/fuseclient"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/volumes/internal/writeback"
)

// Bounds of a disk's caches. That for reads is small, because the filesystem or virtual
// machine on the disk has its own.
const (
	dirtyBytes = 64 << 20
	cacheBytes = 32 << 20
)

const dataFile = "data"

// Access says what a holder will do with a volume.
type Access uint8

// Kinds of access.
const (
	// Trusted access is by this program, or by an operator who writes no raw blocks.
	Trusted Access = iota
	// RawWrite access lets others write raw blocks: see Status.RawWritten.
	RawWrite
	// TenantMount access mounts the filesystem for a sandbox.
	TenantMount
)

// OpenOptions describe a new holder.
type OpenOptions struct {
	Holder string // see Holder.Name
	Access Access
	Steal  bool // fence the current holder instead of failing
	// Token is random by default. A caller that saves it first can Release the
	// volume after a crash.
	Token meta.TokenID

	// Keeper keeps the disk's write cache for the next daemon. It may be nil. If it has
	// that of a previous daemon, Token must be that daemon's.
	Keeper *keeper.Scope

	creating string // the UID of the unfinished volume that Create fills
}

// NewToken returns a random OpenOptions.Token.
func NewToken() (id meta.TokenID) {
	rand.Read(id[:])
	return id
}

// Open makes the caller the volume's holder. It returns errs.Busy, naming the
// holder, if there is one already.
func (c *Catalog) Open(ctx context.Context, ref Ref, o OpenOptions) (*Disk, error) {
	if o.Token == (meta.TokenID{}) {
		o.Token = NewToken()
	}
	kept := &keptVolume{scope: o.Keeper}
	if opened, err := kept.load(); err != nil {
		return nil, err
	} else if opened != nil {
		return c.openDisk(ctx, opened, kept) // if it was fenced meanwhile, its I/O fails
	}
	v, err := c.acquire(ctx, ref, o, "")
	if err != nil {
		return nil, err
	}
	d, err := c.openDisk(ctx, v, kept)
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
		defer cancel()
		return nil, errors.Join(err, c.Release(ctx, ref, v.Status.Holder.Token))
	}
	return d, nil
}

// acquire records a new holder.
func (c *Catalog) acquire(ctx context.Context, ref Ref, o OpenOptions, health string) (*Volume, error) {
	if c.delegated() {
		return c.Get(ctx, ref) // Delegate has done it
	}
	host, err := os.Hostname()
	if err != nil {
		return nil, err
	}
	return c.modify(ctx, ref, func(v *Volume) error {
		if v.heldBy(o.Token) {
			return nil // stored by an attempt whose reply was lost
		}
		if err := o.admit(v); err != nil {
			return err
		}
		if err := c.fence(ctx, v); err != nil {
			return err
		}
		serial, err := c.nextSerial(ctx, v, o.Steal)
		if err != nil {
			return err
		}
		v.Status.Holder = &Holder{
			Name: o.Holder, Host: host, Since: time.Now().UTC(), Token: o.Token, Serial: serial, Size: v.Spec.Size, Health: health,
		}
		v.Status.RawWritten = v.Status.RawWritten || o.Access == RawWrite
		v.Status.Reserved = Reservation{}
		return nil
	})
}

func (o *OpenOptions) admit(v *Volume) error {
	switch {
	case v.Phase == PhaseDeleting || o.creating != "" && o.creating != v.UID:
		return errs.E("", errs.NotExist, "volume "+v.Name+" is being deleted", nil)
	case v.Phase == PhaseCreating && o.creating == "":
		return errs.E("", errs.Busy, "volume "+v.Name+" is still being created", nil).
			WithHint("wait; if its creation was interrupted, delete it and create it again")
	case v.Status.RollingBack != "":
		return v.errRollingBack()
	case o.Access == TenantMount && v.Status.RawWritten:
		return errs.E("", errs.Refused, "volume "+v.Name+" was used as a raw block device and cannot be mounted for a sandbox", nil).
			WithHint("copy its files to a new volume")
	case v.Status.Holder != nil && !o.Steal:
		return v.errAttached().WithHint("detach it there, or take it over with --steal")
	case v.isReserved() && v.Status.Reserved.Holder != o.Holder && !o.Steal:
		return v.errReserved("fork the volume; --steal takes it at the cost of the sandbox's memory")
	}
	return nil
}

// fence revokes the token of v's holder and ends its sessions. A record loses its
// holder only after this has succeeded, so at most one token is valid at a time.
func (c *Catalog) fence(ctx context.Context, v *Volume) error {
	if v.Status.Holder == nil {
		return nil
	}
	drive, err := c.drive(ctx, v)
	if err == nil {
		h := v.Status.Holder
		call := &meta.RevokeCall{Group: drive.Group, Drive: drive.ID, Tokens: meta.Tokens{ID: h.Token}, Serial: h.Serial}
		err = c.meta.Leader(ctx, drive.Group, meta.CallRevoke, call, new(meta.RevokeReply))
	}
	return err
}

// nextSerial returns a number above those of all earlier holders. The record's revision covers
// holders that an older program fenced, the drive covers a restore with an older revision, and
// the time covers holders that a recovery has forgotten.
func (c *Catalog) nextSerial(ctx context.Context, v *Volume, steal bool) (int64, error) {
	var reply meta.SerialReply
	drive, err := c.drive(ctx, v)
	if err == nil {
		err = c.meta.Leader(ctx, drive.Group, meta.CallNextSerial, &meta.GroupDriveCall{Group: drive.Group, Drive: drive.ID}, &reply)
	}
	if errs.Is(err, errs.Unsupported) {
		return 0, nil
	}
	for serial, token := range reply.InUse {
		if err := c.fenceForgotten(ctx, *v, Holder{Token: token, Serial: serial}, steal); err != nil {
			return 0, err
		}
		reply.Next = max(reply.Next, serial+1)
	}
	return max(reply.Next, int64(v.revision), min(time.Now().UnixMilli(), meta.MaxSerial/2)), err
}

// fenceForgotten deals with a holder that has a session although v does not name it.
func (c *Catalog) fenceForgotten(ctx context.Context, v Volume, h Holder, steal bool) error {
	if now, err := c.Get(ctx, v.Ref); err != nil || now.revision != v.revision {
		return err // h may be newer than v, which then cannot be stored
	}
	if !steal {
		return errs.E("", errs.Busy, "volume "+v.Name+" is attached to a holder that the cluster has forgotten", nil).
			WithHint("detach it there, or take it over with `agentdrive volume attach --steal`")
	}
	v.Status.Holder = &h
	return c.fence(ctx, &v)
}

func (c *Catalog) drive(ctx context.Context, v *Volume) (d meta.DriveInfo, err error) {
	err = c.meta.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: v.driveName()}, &d)
	return d, err
}

func (c *Catalog) openDisk(ctx context.Context, v *Volume, kept *keptVolume) (*Disk, error) {
	token, err := c.holderToken(ctx, v)
	if err != nil {
		return nil, err
	}
	client, err := fuseclient.Open(ctx, fuseclient.Config{
		Servers: c.cfg.Servers, Network: c.cfg.Network, Token: token, Drive: v.driveName(), Dir: "volume:" + v.Name,
		MaxDirty: dirtyBytes, Cache: cacheBytes, Log: c.cfg.Log, Holder: kept.scope,
	})
	if err != nil {
		return nil, err
	}
	d := &Disk{catalog: c, opened: v, client: client, kept: kept}
	if client.Inherited() {
		d.setReserve(kept.scope.Has(heldReserve))
		client.TakeOver(nil)
	} else if err := checkRawMark(ctx, client, v); err != nil {
		return nil, errors.Join(err, client.Close(ctx))
	}
	d.file, err = client.RootFile(ctx, dataFile)
	if fenced := client.Inherited() && client.Over(); err != nil && !fenced {
		return nil, errors.Join(err, client.Close(ctx))
	}
	if err := d.setSize(v.Spec.Size); err != nil {
		return nil, errors.Join(err, client.Close(ctx))
	}
	d.data, err = writeback.Open(writeback.Config{
		Client: client, File: d.file, Log: cmp.Or(c.cfg.Log, slog.Default()),
		Keeper: kept.scope, Keeping: d.ExcludeOlderDaemons, InReserve: d.InReserve,
	})
	if err != nil {
		return nil, errors.Join(err, client.Close(ctx))
	}
	return d, nil
}

// Release fences the holder that has the token and frees the volume. It does
// nothing if the volume is gone or has another holder.
func (c *Catalog) Release(ctx context.Context, ref Ref, token meta.TokenID) error {
	var err error
	if !c.delegated() {
		_, err = c.modify(ctx, ref, func(v *Volume) error {
			if !v.heldBy(token) {
				return errFenced(ref)
			}
			err := c.fence(ctx, v)
			v.Status.Holder = nil
			return err
		})
	} else if token == c.holder {
		_, err = c.asHolder(ctx, ref, meta.HeldVolumeCall{Release: true})
	} else {
		err = errs.E("", errs.Refused, "releasing another holder of volume "+ref.Name+" needs the cluster key", nil)
	}
	if errs.Is(err, errs.NotExist) || errs.Is(err, errs.Stale) {
		return nil
	}
	return err
}

func errFenced(ref Ref) error {
	return errs.E("", errs.Stale, "volume "+ref.Name+" was taken over by another holder or deleted", nil)
}
