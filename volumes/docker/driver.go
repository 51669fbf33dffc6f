// Package docker is a volume driver for Docker and Podman. A volume is a drive, a subtree, a snapshot, or a fork that
// ends with the volume.
//
// The engine does not repeat its calls after a restart, so the driver keeps a file for each volume. It answers queries
// from those files alone, and holds no mount itself. It also tolerates calls that a killed engine never made or
// makes twice: a missing Unmount leaves the volume mounted until it is removed, and a surplus one detaches a mount
// that running containers keep.
//
// This package is not a supported API.
package docker

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/keylock"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// Config configures a driver.
type Config struct {
	Dir     string             // for the records and mount points; absolute, without symbolic links
	Meta    *metaclient.Client // nil with a token, which can neither look up drives nor fork them
	Mounter Mounter
	Explain func(error) string // the message for the engine's user
	Log     *slog.Logger
}

// Mounter mounts volumes at their mount points. The mounts outlive the driver.
type Mounter interface {
	// Check refuses options that Mount cannot apply.
	Check(ctx context.Context, o Options) error
	// Mount reports whether the volume was mounted and working already. drive is zero without Config.Meta.
	Mount(ctx context.Context, v *Volume, drive meta.DriveInfo) (existed bool, err error)
	// Flush publishes the buffered writes.
	Flush(ctx context.Context, v *Volume) error
	// Unmount flushes and detaches the mount, if there is one, and removes the mount point.
	Unmount(ctx context.Context, v *Volume) error
}

// driver has a method for each call that changes a volume. The caller holds the volume's lock.
type driver struct {
	Config
	store store
	locks keylock.Locks[string]
}

func (d *driver) create(ctx context.Context, r request) error {
	if !volumeName().MatchString(r.Name) {
		return invalid("that is not a name for a volume", "use up to 200 letters, digits, hyphens, underscores and dots, and start with a letter or digit")
	}
	o, err := parseOptions(r.Name, r.Opts)
	if err != nil {
		return err
	}
	v, err := d.store.load(r.Name)
	if errs.Is(err, errs.NotExist) {
		v, err = d.record(ctx, r.Name, o)
	}
	if err != nil {
		return err
	} else if v.Options != o {
		return errs.E("", errs.Exist, "volume "+r.Name+" exists with other options", nil).WithHint("remove it, or choose another name")
	}
	return d.finishFork(ctx, v)
}

// record checks and stores a new volume.
func (d *driver) record(ctx context.Context, name string, o Options) (*Volume, error) {
	v := &Volume{Name: name, Options: o, Drive: o.Drive, Created: time.Now().UTC()}
	if o.Fork != "" {
		v.Drive, v.ForkRequest = forkName(name, o.Fork), rand.Uint64()|1
	}
	if err := d.checkRights(v); err != nil {
		return nil, err
	}
	if err := d.Mounter.Check(ctx, o); err != nil {
		return nil, err
	}
	if _, err := d.findDrive(ctx, o.source()); err != nil {
		return nil, err
	}
	return v, d.store.save(v)
}

func (d *driver) checkRights(v *Volume) error {
	if d.Meta == nil && v.Options.Fork != "" {
		return errs.E("", errs.Refused, "the driver runs with a token, which does not allow forks", nil).WithHint("start it with the cluster key or a login")
	}
	return nil
}

// load returns a volume that the driver's credentials can manage.
func (d *driver) load(name string) (*Volume, error) {
	v, err := d.store.load(name)
	if err != nil {
		return nil, err
	}
	return v, d.checkRights(v)
}

func (d *driver) findDrive(ctx context.Context, name string) (info meta.DriveInfo, err error) {
	if d.Meta != nil {
		err = d.Meta.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: name}, &info)
	}
	return info, err
}

func (d *driver) mount(ctx context.Context, r request) error {
	v, err := d.load(r.Name)
	if err != nil {
		return err
	}
	if err := d.Mounter.Check(ctx, v.Options); err != nil { // the driver may have other credentials by now
		return err
	}
	if err := d.finishFork(ctx, v); err != nil {
		return err
	}
	var drive meta.DriveInfo
	if v.Fork != nil {
		drive, err = d.findFork(ctx, v)
	} else {
		drive, err = d.findDrive(ctx, v.Drive)
	}
	if err != nil {
		return err
	}
	existed, err := d.Mounter.Mount(ctx, v, drive)
	if err != nil {
		return err
	}
	if !existed { // its users have ended with the host, or have a dead mount
		clear(v.Users)
	}
	v.Users[r.ID]++
	return d.store.save(v)
}

// unmount forgets the user even if the flush fails, because the engine does not call again. The mount then stays, and
// publishes its writes when the servers are back.
func (d *driver) unmount(ctx context.Context, r request) error {
	v, err := d.store.load(r.Name)
	if err != nil {
		return err
	}
	if v.Users[r.ID]--; v.Users[r.ID] <= 0 {
		delete(v.Users, r.ID)
	}
	err = d.store.save(v)
	if len(v.Users) > 0 {
		return errors.Join(err, d.Mounter.Flush(ctx, v))
	}
	return errors.Join(err, d.Mounter.Unmount(ctx, v))
}

// remove ignores Volume.Users, because the engine removes only volumes that no container has.
func (d *driver) remove(ctx context.Context, r request) error {
	v, err := d.load(r.Name)
	if err != nil {
		return ignoreNotExist(err)
	}
	if err := d.Mounter.Unmount(ctx, v); err != nil {
		return err
	}
	if v.Options.Keep {
		d.Log.Info("kept the fork of a volume", "volume", v.Name, "drive", v.Drive)
	} else if v.Options.Fork != "" {
		if err := d.finishFork(ctx, v); err != nil {
			if _, gone := d.store.load(v.Name); errs.Is(gone, errs.NotExist) {
				return nil // the fork was never created
			}
			return err
		}
		if err := d.deleteFork(ctx, v); err != nil {
			return err
		}
	}
	return d.store.remove(v)
}

func ignoreNotExist(err error) error {
	if errs.Is(err, errs.NotExist) {
		return nil
	}
	return err
}
