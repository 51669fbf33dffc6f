package server

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path"
	"slices"
	"sync"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/internal/tenants"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// statusService reports on this server and on the groups that it leads.
type statusService struct {
	cfg      *Config
	dir      *dataDir
	replicas *replicaSet
	balancer *balancer
	checker  *driveChecker
	refusals *refusals
}

// pageBytes bounds the encoded size of one list in a paged reply.
const pageBytes = 1 << 20

// pageDrives bounds the drives that are read for a paged reply.
const pageDrives = 4096

// firstPage returns the items that fit in pageBytes, at least one, and whether
// others follow.
func firstPage[T meta.DriveUse | meta.DriveActivity | meta.SessionInfo | meta.PathChange | meta.LockedFile](items []T) (page []T, more bool, err error) {
	size := 0
	for i := range items {
		b, err := json.Marshal(items[i])
		if err != nil {
			return nil, false, err
		}
		if size += len(b); size > pageBytes && i > 0 {
			return items[:i], true, nil
		}
	}
	return items, false, nil
}

func (s *statusService) groupState(ctx context.Context, q *meta.GroupCall) (*meta.GroupReply, error) {
	r := &meta.GroupReply{Group: q.Group, Drives: []meta.DriveUse{}, Sessions: []meta.SessionInfo{}}
	if q.Drive != 0 {
		return r, s.replicas.leading(ctx, q.Group, func(h *host, v kv.View) error {
			if _, err := state.LoadDrive(v, q.Drive); err != nil && !errs.Is(err, errs.NotExist) { // the caller follows a move
				return err
			}
			if err := fillDrives(r, v, &meta.GroupCall{Brief: true, Only: &[]meta.DriveID{q.Drive}}); err != nil {
				return err
			}
			return h.addMeasurements(v, r.Drives)
		})
	}
	// The audit report is read before the state, so that the repair list has
	// everything that the audit found.
	if h := s.replicas.get(q.Group); h != nil && h.loops != nil && q.Audit {
		h.loops.Report(r)
		r.Buckets = h.loops.Tierer.Buckets()
	}
	if q.Group == 0 {
		r.Refused, r.UnlistedGroup, r.LostDrives = s.refusals.all(), s.balancer.unlistedGroup(), s.checker.lostNames()
	}
	var awaited []meta.SessionID
	if h := s.replicas.get(q.Group); h != nil && q.Audit {
		awaited = h.absentSessions(ctx, true)
	}
	var copiesArrived bool
	if q.AwaitCopies {
		h, err := s.replicas.leadingHost(ctx, q.Group)
		if err == nil {
			copiesArrived, err = h.newEnv().AwaitCopies(ctx)
		}
		if err != nil {
			return nil, err
		}
	}
	err := s.replicas.leading(ctx, q.Group, func(h *host, v kv.View) (err error) {
		r.StaleMaps = h.streams.staleMaps.Load() > 0
		if err := fillIncidents(r, v); err != nil {
			return err
		}
		if q.Audit && q.AfterDrive == 0 {
			r.Failing = h.env.Failures.Report()
			r.Failing = r.Failing[:min(len(r.Failing), maxOperations)]
			if !q.Brief {
				if r.Operations, err = operations(v); err != nil {
					return err
				}
			}
			if err = fillImports(r, v); err != nil {
				return err
			}
			if r.CutHistories, err = cutHistories(v, h.clock.Now().UnixNano()); err != nil {
				return err
			}
		}
		r.Voters, r.Learners = h.members()
		if err := fillGroup(r, v, q); err != nil || q.Group == 0 {
			return err
		}
		if copiesArrived {
			r.Repair, r.RepairTargets = meta.RepairUse{}, nil
		}
		if r.WriteLogs, err = h.loops.WriteLogs.Describe(v); err != nil {
			return err
		}
		r.LostWriteLogs = h.loops.WriteLogs.Losses()
		if r.Awaited, err = describeSessions(v, awaited); err != nil {
			return err
		}
		return h.addMeasurements(v, r.Drives)
	})
	if h := s.replicas.get(q.Group); err == nil && h != nil && q.Group != 0 && q.Audit && !q.Brief && q.AfterDrive == 0 {
		r.UnlistedDrives, err = read(s.replicas.root.view, func(root kv.View) (int, error) { // first, because a group drops a drive before group 0 does
			return read(h.view, func(v kv.View) (int, error) { return countUnlisted(root, v, q.Group) })
		})
	}
	if err != nil || !q.Paged {
		return r, err
	}
	var moreDrives, moreSessions bool
	if r.Drives, moreDrives, err = firstPage(r.Drives); err != nil {
		return nil, err
	}
	r.Sessions, moreSessions, err = firstPage(r.Sessions)
	r.More = r.More || moreDrives || moreSessions
	return r, err
}

// addMeasurements adds what background maintenance has found out about drives.
func (h *host) addMeasurements(v kv.View, drives []meta.DriveUse) error {
	if len(drives) == 0 {
		return nil
	}
	h.usage.describe(drives)
	return h.loops.Tierer.Describe(v, drives)
}

// describeSessions names the mounts of the first sessions that still exist.
func describeSessions(v kv.View, ids []meta.SessionID) (names []string, _ error) {
	for _, id := range ids[:min(len(ids), maxOperations)] {
		name, err := state.DescribeMount(v, id)
		if err == nil {
			names = append(names, name)
		} else if !errs.Is(err, errs.Expired) {
			return nil, err
		}
	}
	return names, nil
}

// fillIncidents adds an incomplete restore, a rollback and lost objects to a reply.
func fillIncidents(r *meta.GroupReply, v kv.View) error {
	restore, restoreErr := state.ReadRestoreProgress(v)
	rollback, rollbackErr := state.Rollback(v)
	lost, lostErr := state.LostObjects(v)
	if !restore.Done {
		r.Restoring = restore.Backup
	}
	r.RolledBack = rollback.Pending()
	if lostErr == nil && r.Objects != nil && len(lost.Blocks) > 0 {
		lostErr = fillLostObjects(r.Objects, v, lost)
	}
	return errors.Join(restoreErr, rollbackErr, lostErr)
}

// fillLostObjects counts the lost objects of the S3 tier, and names the files whose objects in users' buckets have vanished.
func fillLostObjects(r *meta.ObjectReport, v kv.View, lost state.SetLostObjects) error {
	r.More, r.Cause = len(lost.Blocks) == maintenance.MaxLostObjects, lost.Cause
	for _, id := range lost.Blocks {
		rec, ok, err := tree.Block(v, id)
		if err != nil {
			return err
		}
		if rec.Source() == nil {
			if ok && rec.Cold != nil { // otherwise the auditor is about to take it off the list
				r.Lost++
			}
			continue
		}
		file, err := state.ImportedFile(v, rec.Source())
		if err != nil {
			return err
		}
		if file != nil && !slices.Contains(r.Vanished, *file) {
			r.Vanished = append(r.Vanished, *file)
		}
	}
	return nil
}

func fillGroup(r *meta.GroupReply, v kv.View, q *meta.GroupCall) error {
	if err := fillDrives(r, v, q); err != nil {
		return err
	}
	sessions, err := state.Sessions(v)
	if err != nil {
		return err
	}
	sessions = slices.DeleteFunc(sessions, func(s state.Session) bool { return s.ID <= q.AfterSession })
	for _, se := range sessions {
		r.Sessions = append(r.Sessions, meta.SessionInfo{
			ID: se.ID, Drive: se.Drive, Path: se.Path, Mode: se.Mode, Client: se.Client, Opened: se.Opened, Workload: se.Token.Labels[meta.LabelWorkload],
		})
	}
	if r.RepairTargets, err = tree.RepairTargets(v); err != nil {
		return err
	}
	r.Repair.Blocks, r.Repair.Bytes, err = tree.RepairTotals(v)
	return err
}

func (s *statusService) serverState(context.Context, *meta.Empty) (*meta.ServerReply, error) {
	r := &meta.ServerReply{Server: s.cfg.ID, PID: os.Getpid(), Version: s.cfg.Version, Domain: path.Join(s.cfg.Zone, s.cfg.Rack, s.cfg.Host)}
	if s.dir.watchdog.Hung() { // only what is in memory
		for _, h := range s.replicas.all() {
			r.Groups = append(r.Groups, meta.GroupState{Group: h.id, State: "follower", Term: h.group.CurrentTerm(), Health: replicaHealth(h.group.Health())})
		}
		return r, nil
	}
	use, err := diskUse(s.cfg.Dir)
	if err != nil {
		return nil, err
	}
	r.Disk, r.ClusterVersion, r.MaxClusterVersion = use, s.replicas.clusterVersion(), s.cfg.MaxClusterVersion
	for _, h := range s.replicas.all() {
		st, err := h.group.Stats()
		if s.replicas.get(h.id) != h {
			continue // deleted meanwhile
		} else if err != nil {
			return nil, err
		}
		use.Live += uint64(st.StoreBytes)
		leader, _ := h.group.Leader()
		r.Groups = append(r.Groups, meta.GroupState{
			Group: h.id, State: st.State, Term: st.Term, Leader: leader,
			Applied: st.Applied, Last: st.LastIndex, Durable: st.Durable, Health: replicaHealth(h.group.Health()),
		})
	}
	return r, nil
}

// countUnlisted counts the forgotten drives of a group. The view of group 0 may lag.
func countUnlisted(root, v kv.View, group uint32) (int, error) {
	last, err := state.LastDrive(root)
	if err != nil || state.CheckNotRestoring(root) != nil {
		return 0, err
	}
	all := sync.OnceValue(func() (drives []state.Drive) {
		drives, err = state.Drives(root)
		return drives
	})
	n, countErr := state.CountUnlisted(v, func(d state.DriveState) bool {
		same := func(listed state.Drive) bool { return listed.ID == d.ID && listed.Group == group }
		named, _ := state.FindDrive(root, d.Name) // a shortcut; a relisted drive may have another name
		return d.ID > last || same(named) || slices.ContainsFunc(all(), same)
	})
	return n, errors.Join(err, countErr)
}

// operations lists the unfinished operations of a group.
func operations(v kv.View) (list []meta.Operation, err error) {
	listed, listedErr := state.Drives(v)
	drives, drivesErr := state.GroupDrives(v)
	merges, err := state.Merges(v)
	for _, d := range listed {
		if d.Deleting {
			list = append(list, meta.Operation{Kind: "deletion", Drive: d.Name})
		}
	}
	for _, d := range drives {
		if d.Dropped {
			list = append(list, meta.Operation{Kind: "deletion", Drive: d.Name})
		}
		for _, m := range merges {
			if m.Drive == d.ID && m.IsRollback() {
				list = append(list, meta.Operation{Kind: "rollback", Drive: d.Name})
			} else if m.Drive == d.ID {
				list = append(list, meta.Operation{Kind: "merge", Drive: d.Name})
			}
		}
	}
	return list[:min(len(list), maxOperations)], errors.Join(listedErr, drivesErr, err)
}

func (s *statusService) hello(context.Context, *meta.Empty) (*meta.HelloReply, error) {
	r := &meta.HelloReply{Cluster: s.cfg.clusterHex(), Server: s.cfg.ID, Version: s.cfg.Version, MaxClusterVersion: s.cfg.MaxClusterVersion}
	r.Formation, r.Directory = s.cfg.Mux.Incarnation(), s.dir.identity
	for _, identity := range s.cfg.Key.Identities() {
		r.Issuers = append(r.Issuers, identity)
	}
	for _, h := range s.replicas.all() {
		r.Groups = append(r.Groups, h.id)
	}
	return r, nil
}

func (s *statusService) activity(ctx context.Context, q *meta.ActivityCall) (*meta.ActivityReply, error) {
	h, err := s.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	r := new(meta.ActivityReply)
	h.gate.with(func(t *tenants.Scheduler) { r.Drives = t.Activity(q.After) })
	if err := h.addContendedPaths(ctx, r.Drives); err != nil {
		return nil, err
	}
	r.Drives, r.More, err = firstPage(r.Drives)
	return r, err
}

// selectDrives returns the drives that a call asks for, by id, and whether another page follows.
func selectDrives(v kv.View, q *meta.GroupCall) (drives []state.DriveState, more bool, _ error) {
	if !q.Brief {
		err := state.EachGroupDrive(v, q.AfterDrive, func(d *state.DriveState) bool {
			if more = q.Paged && len(drives) == pageDrives; !more {
				drives = append(drives, *d)
			}
			return !more
		})
		return drives, more, err
	}
	if q.Only == nil {
		return nil, false, nil
	}
	for _, id := range slices.Compact(slices.Sorted(slices.Values(*q.Only))) {
		err := state.EachGroupDrive(v, id-1, func(d *state.DriveState) bool { // LoadDrive fails for one that has moved away
			if d.ID == id && id > q.AfterDrive {
				drives = append(drives, *d)
			}
			return false
		})
		if err != nil {
			return nil, false, err
		}
	}
	return drives, false, nil
}

func fillDrives(r *meta.GroupReply, v kv.View, q *meta.GroupCall) error {
	drives, more, err := selectDrives(v, q)
	if err != nil {
		return err
	}
	r.More = more
	for _, d := range drives {
		bytes, files, err := d.Space().Stats(v)
		if err != nil {
			return err
		}
		limits, limitsErr := state.LimitsOf(v, d.ID)
		settings, err := state.SettingsOf(v, d.ID)
		if err := errors.Join(limitsErr, err); err != nil {
			return err
		}
		r.Drives = append(r.Drives, meta.DriveUse{
			ID: d.ID, Name: d.Name, Bytes: bytes, Files: files, MaxBytes: d.MaxBytes, MaxFiles: d.MaxFiles, Dropping: d.Dropped,
			Limits: limits, Settings: settings, PackAfter: (*time.Duration)(settings.PackAfter), SharedPages: settings.SharedPages,
		})
	}
	return nil
}
