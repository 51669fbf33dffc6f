package server

import (
	"context"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// addContendedPaths sets the Contended field of the drives.
func (h *host) addContendedPaths(ctx context.Context, drives []meta.DriveActivity) error {
	answer, err := h.calls.ask(ctx, "drive.hotspots", func(token core.Token) core.Event { return core.FindHotspots{Token: token} })
	if err != nil {
		return err
	}
	return h.view(func(v kv.View) error {
		for i := range drives {
			d := &drives[i]
			for _, spot := range answer.(core.HotspotsFound).Drives[d.ID] {
				contended, err := describeHotspot(v, d.ID, spot)
				if err == nil {
					d.Contended = append(d.Contended, contended)
				} else if !errs.Is(err, errs.Stale) && !errs.Is(err, errs.NotExist) { // the file or the drive has just been deleted
					return err
				}
			}
		}
		return nil
	})
}

func describeHotspot(v kv.View, drive meta.DriveID, spot core.Hotspot) (meta.ContendedPath, error) {
	out := meta.ContendedPath{Mounts: []string{}, Waiters: spot.Waiters}
	d, err := state.LoadDrive(v, drive)
	if err == nil {
		out.Path, _, err = d.Space().PathWithin(v, "/", spot.Ino)
	}
	if err != nil {
		return out, err
	}
	sessions := sessionCache{}
	for _, id := range spot.Sessions[:min(len(spot.Sessions), maxLockUsers)] {
		if se, err := sessions.find(v, id); err != nil {
			return out, err
		} else if se != nil {
			out.Mounts = append(out.Mounts, nameOfMount(se))
		}
	}
	slices.Sort(out.Mounts)
	return out, nil
}
