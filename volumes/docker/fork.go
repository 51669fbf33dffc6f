package docker

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// forkName returns the volume's name if a drive can have it. Other names get a random suffix, since several of them
// have the same nearest drive name. Two hyphens would put the fork into another workspace.
func forkName(volume, source string) string {
	if isAnonymous(volume) {
		parent, _, _ := meta.SplitSnapshot(source)
		volume = parent + "." + volume[:12]
	} else if meta.CheckDriveName(volume) == nil && !strings.Contains(volume, "--") && !meta.IsHiddenDrive(volume) {
		return volume
	}
	words := strings.FieldsFunc(volume, func(r rune) bool { return strings.ContainsRune("_.-", r) })
	stem, suffix := strings.Join(words, "-"), "-"+rand.Text()[:6]
	stem = strings.TrimSuffix(stem[:min(len(stem), meta.MaxDriveName-len(suffix))], "-")
	return strings.ToLower(stem + suffix)
}

// finishFork creates the fork of a stored volume, unless it needs none. If the servers refuse, the volume is forgotten.
// If their answer is lost, the next call learns it.
func (d *driver) finishFork(ctx context.Context, v *Volume) error {
	if v.Options.Fork == "" || v.Fork != nil {
		return nil
	}
	fork := new(meta.DriveInfo)
	err := d.Meta.Leader(ctx, 0, meta.CallFork, &meta.ForkCall{From: v.Options.Fork, Name: v.Drive, Request: v.ForkRequest}, fork)
	switch {
	case err == nil:
		v.Fork = fork
		return d.store.save(v)
	case mayHaveSucceeded(ctx, err):
		return err
	case errs.Is(err, errs.Exist):
		err = errs.E("", errs.Exist, "the fork is named after the volume, but drive "+v.Drive+" exists", nil).
			WithHint("choose another name for the volume, or share that drive with -o drive=" + v.Drive)
	}
	return errors.Join(err, d.store.remove(v))
}

func mayHaveSucceeded(ctx context.Context, err error) bool {
	return ctx.Err() != nil || errs.Is(err, errs.Unavailable) || errs.Is(err, errs.Timeout)
}

// findFork fails with errs.NotExist also if another drive has taken the fork's name.
func (d *driver) findFork(ctx context.Context, v *Volume) (meta.DriveInfo, error) {
	info, err := d.findDrive(ctx, v.Drive)
	// A cluster that was set up anew uses the same IDs again.
	if errs.Is(err, errs.NotExist) || err == nil && (info.ID != v.Fork.ID || info.Created != v.Fork.Created) {
		return info, errs.E("", errs.NotExist, "the volume's fork "+v.Drive+" was deleted", nil).WithHint("remove the volume, and create it again")
	}
	return info, err
}

// deleteFork refuses a fork that others depend on.
func (d *driver) deleteFork(ctx context.Context, v *Volume) error {
	info, err := d.findFork(ctx, v)
	if err != nil {
		return ignoreNotExist(err)
	}
	history, err := d.Meta.History(ctx, v.Drive, false)
	if err != nil {
		return ignoreNotExist(err)
	}
	if forks := history.Forks; len(forks) > 0 {
		return errs.E("", errs.Busy, fmt.Sprintf("drive %s has forks, such as %s, which could not be merged without it", v.Drive, forks[0]), nil).
			WithHint("delete those first, or run `agentdrive drive delete " + v.Drive + "` and then remove the volume")
	}
	err = d.Meta.DeleteDrive(ctx, meta.DriveCall{Name: v.Drive, Only: info.ID})
	if errs.Is(err, errs.Busy) {
		return errs.E("", errs.Busy, "", err).WithHint("unmount it there, or run `agentdrive drive delete --force " + v.Drive + "` and then remove the volume")
	} else if err == nil {
		d.Log.Info("deleted the fork of a volume", "volume", v.Name, "drive", v.Drive)
	}
	return err
}
