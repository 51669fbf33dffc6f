package state

import (
	"encoding/binary"
	"fmt"
	"path"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/pushnote"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// withPushes returns the options of a merge into target. For an update, it adds the snapshots and paths of the target's pushes.
func withPushes(v kv.View, target meta.DriveID, o tree.MergeOptions) (*tree.MergeOptions, error) {
	if !o.Update {
		return &o, nil
	}
	snapshots, err := Snapshots(v, target)
	if err != nil {
		return nil, err
	}
	o.PushedPaths = map[tree.Space]map[string]bool{}
	byName := map[string]map[string]bool{}
	for _, s := range snapshots {
		if pushnote.IsPush(s.SnapshotInfo) {
			o.Pushes = append(o.Pushes, s.Space())
		}
		if s.Note == pushnote.Recorded {
			byName[s.Name] = map[string]bool{}
			o.PushedPaths[s.Space()] = byName[s.Name]
		}
	}
	first := keyPushed(target, "")
	return &o, scanRange(v, first, kv.PrefixEnd(first), func(r *meta.PushedPath) bool {
		for _, name := range r.Snapshots() {
			addPushedPath(byName[name], r.Path)
		}
		return true
	})
}

// warnOfUncertainPush returns a meta.MergeReply.Warning for an update that has to guess what a push wrote.
func warnOfUncertainPush(v kv.View, fork meta.DriveID) (string, error) {
	snapshots, err := Snapshots(v, fork)
	var all []meta.SnapshotInfo
	for _, s := range snapshots {
		all = append(all, s.SnapshotInfo)
	}
	for _, s := range all {
		if pushnote.IsUncertain(s, all) {
			return fmt.Sprintf("release 0.5 did not record what the filtered or interrupted push %s left out, so the update takes "+
				"a colleague's equal change for that push's; check `agentdrive drive push --dry-run` before you push", s.Name), nil
		}
	}
	return "", err
}

// addPushedPath adds a record's path and its directories to paths, unless paths is nil.
func addPushedPath(paths map[string]bool, recorded string) {
	if paths == nil {
		return
	}
	paths["/"+strings.TrimSuffix(recorded, "_$folder$")] = true // the directory of a folder marker
	for name := path.Clean("/" + recorded); name != "/"; name = path.Dir(name) {
		paths[name] = true
	}
}

func keyAllPushed() []byte { return append(prefix(spaceCounter), "pushed"...) }

func keyPushed(fork meta.DriveID, path string) []byte {
	return append(binary.BigEndian.AppendUint64(keyAllPushed(), uint64(fork)), path...)
}

// PushedPaths returns up to limit records of a fork's pushes, whose paths sort after the given path.
func PushedPaths(v kv.View, fork meta.DriveID, after string, limit int) (page []meta.PushedPath, err error) {
	err = scanRange(v, keyPushed(fork, after+"\x00"), kv.PrefixEnd(keyPushed(fork, "")), func(r *meta.PushedPath) bool {
		page = append(page, *r)
		return len(page) < limit
	})
	return page, err
}

// dropPushed deletes a page of a dropped fork's records, and reports whether there were any.
func dropPushed(tx kv.Tx, fork meta.DriveID) (bool, error) {
	page, err := PushedPaths(tx, fork, "", meta.MaxObjectsPerCall)
	for _, r := range page {
		tx.Delete(keyPushed(fork, r.Path))
	}
	return len(page) > 0, err
}

// RecordPushed applies a meta.PushedCall. A rollback of the fork leaves the records alone, because they describe the bucket. Idempotent.
type RecordPushed struct {
	Drive meta.DriveID
	Push  int64
	Paths []meta.PushedPath
}

// Wire codes the fields in order.
func (x *RecordPushed) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.I64(&x.Push)
	wire.List(c, &x.Paths, func(c *wire.Coder, p *meta.PushedPath) { p.Wire(c) })
}

func (x *RecordPushed) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	d, _, err := sourcedDrive(tx, x.Drive)
	if err != nil {
		return nil, err
	}
	for _, r := range x.Paths {
		var old meta.PushedPath
		if _, err := load(tx, keyPushed(d.ID, r.Path), &old); err != nil {
			return nil, err
		} else if old.Push > x.Push {
			return nil, errs.E("", errs.Busy, fmt.Sprintf("a later push of drive %q has taken over", d.Name), nil).WithHint("wait for that command")
		}
	}
	for _, r := range x.Paths {
		r.Push, r.Recorded = x.Push, st.Now
		if r.Done.Snapshot == "" && r.Planned.Snapshot == "" {
			tx.Delete(keyPushed(d.ID, r.Path))
		} else {
			store(tx, keyPushed(d.ID, r.Path), &r)
		}
	}
	return nil, nil
}
