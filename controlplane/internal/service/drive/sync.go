package drive

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// unbuiltTerm finds the records that have no drive yet.
const unbuiltTerm = "unbuilt"

func idTerm(id meta.DriveID) string    { return "id " + strconv.FormatUint(uint64(id), 10) }
func nameTerm(inCluster string) string { return "name " + inCluster }

// indexed returns Drives with its index.
func (s *Service) indexed() *kernel.Collection[Stored, State] {
	s.indexing.Do(func() {
		s.Drives.IndexBy(func(r *resource) kernel.Keys {
			keys := kernel.Keys{Terms: []string{nameTerm(s.ClusterName(r.Workspace, r.Name))}}
			if r.Status.Drive == 0 {
				keys.Terms = append(keys.Terms, unbuiltTerm)
			} else {
				keys.ID = idTerm(r.Status.Drive)
			}
			if r.Status.Origin.Drive != 0 {
				keys.Parent = idTerm(r.Status.Origin.Drive)
			}
			return keys
		})
	})
	return s.Drives
}

// clusterDrives is a copy of the cluster's drives that may belong to one workspace.
type clusterDrives struct {
	position meta.DrivesPosition // guarded by Service.refreshing

	mu     sync.Mutex // guards the rest; leaf
	byName map[string]meta.DriveInfo
	// unchecked has the names whose records may not fit their drives, each with the number of the refresh that has added it.
	unchecked map[string]uint64
	refreshes uint64
}

func (s *Service) drivesOf(workspace string) *clusterDrives {
	stored, _ := s.copies.LoadOrStore(workspace, &clusterDrives{byName: map[string]meta.DriveInfo{}, unchecked: map[string]uint64{}})
	return stored.(*clusterDrives)
}

func (c *clusterDrives) find(name string) meta.DriveInfo {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byName[name]
}

// checked notes that the record of a name fits, unless the drive has changed again.
func (c *clusterDrives) checked(name string, refresh uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.unchecked[name] == refresh {
		delete(c.unchecked, name)
	}
}

// changesSince asks the servers what has changed. If they cannot tell, all drives count as changed, and the names of all records as deleted.
func (s *Service) changesSince(ctx context.Context, workspace string, position meta.DrivesPosition) (changes meta.DriveChangesReply, err error) {
	if source, ok := s.Cluster.(changeSource); ok {
		changes, err = source.changes(ctx, position)
	}
	if changes.Known || err != nil && !errs.Is(err, errs.Unsupported) {
		return changes, err
	}
	if changes.Drives, err = s.Cluster.List(ctx); err != nil {
		return changes, err
	}
	records, err := s.indexed().Find(ctx, workspace, 0, kernel.AnyTerm)
	for _, r := range records {
		changes.Deleted = append(changes.Deleted, s.ClusterName(workspace, r.Name))
	}
	return changes, err
}

// refresh brings the copy up to date, and returns its unchecked names.
func (s *Service) refresh(ctx context.Context, workspace string, c *clusterDrives) (map[string]uint64, error) {
	unlock, err := s.refreshing.Lock(ctx, workspace)
	if err != nil {
		return nil, errs.E("drive.list", errs.Canceled, "", err)
	}
	defer unlock()
	changes, err := s.changesSince(ctx, workspace, c.position)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.position = changes.Position
	c.refreshes++
	if !changes.Known {
		clear(c.byName)
	}
	mayBeOurs := func(name string) bool {
		_, ours := s.nameIn(workspace, name)
		return ours || shortenedForm.MatchString(name)
	}
	for _, name := range changes.Deleted {
		delete(c.byName, name)
		if mayBeOurs(name) {
			c.unchecked[name] = c.refreshes
		}
	}
	for _, d := range changes.Drives {
		if mayBeOurs(d.Name) {
			c.byName[d.Name], c.unchecked[d.Name] = d, c.refreshes
		}
	}
	unchecked := c.unchecked
	c.unchecked = make(map[string]uint64, len(unchecked)) // a map does not shrink
	maps.Copy(c.unchecked, unchecked)
	return unchecked, nil
}

// misfits returns the names in the workspace whose record is missing, unfinished or that of another drive.
func (s *Service) misfits(ctx context.Context, workspace string, c *clusterDrives, unchecked map[string]uint64) ([]string, error) {
	terms := []string{unbuiltTerm}
	for name := range unchecked {
		terms = append(terms, nameTerm(name))
	}
	records, err := s.indexed().Find(ctx, workspace, 0, terms...)
	if err != nil {
		return nil, err
	}
	var odd []string
	recorded := map[string]bool{}
	for _, r := range records {
		full := s.ClusterName(workspace, r.Name)
		recorded[full] = true
		if r.Status.Drive == 0 || c.find(full).ID != r.Status.Drive {
			odd = append(odd, r.Name)
		} else {
			c.checked(full, unchecked[full])
		}
	}
	for full, refresh := range unchecked {
		if name, ours := s.nameIn(workspace, full); !recorded[full] && ours && c.find(full).ID != 0 {
			odd = append(odd, name)
		} else if !recorded[full] {
			c.checked(full, refresh)
		}
	}
	slices.Sort(odd)
	return slices.Compact(odd), nil
}

// sync brings resources and the drives of the cluster together, for a list. It reads only what has changed since the
// last call. It does without a group that does not answer, unless that has the drive named needed and so its forks.
func (s *Service) sync(ctx context.Context, workspace, needed string) error {
	c := s.drivesOf(workspace)
	unchecked, err := s.refresh(ctx, workspace, c)
	if err != nil {
		return err
	}
	odd, err := s.misfits(ctx, workspace, c, unchecked)
	if err != nil {
		return err
	}
	silent := map[uint32]bool{} // groups; each of their drives would cost another wait
	for _, name := range odd {
		full := s.ClusterName(workspace, name)
		d := c.find(full)
		if needed != "" && d.Group == c.find(needed).Group {
			_, err = s.get(ctx, workspace, name)
		} else if !silent[d.Group] {
			asking, cancel := context.WithTimeout(ctx, listPatience)
			_, err = s.get(asking, workspace, name)
			silent[d.Group] = err != nil && asking.Err() != nil
			cancel()
		}
		if silent[d.Group] {
			err = s.await(ctx, workspace, name, d)
		} else if err == nil || errs.Is(err, errs.NotExist) {
			c.checked(full, unchecked[full])
		}
		if err != nil && !errs.Is(err, errs.NotExist) && !isLost(err) {
			return err
		}
	}
	return nil
}

// doubt has the next sync check the records that do not fit their drives, and reports whether there is one.
// A record can be stored just after a sync has seen the deletion of its drive.
func (s *Service) doubt(workspace string, records []*resource) (found bool) {
	c := s.drivesOf(workspace)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range records {
		full := s.ClusterName(workspace, r.Name)
		if _, known := c.unchecked[full]; !known && r.Status.Drive != 0 && c.byName[full].ID != r.Status.Drive {
			c.unchecked[full], found = c.refreshes, true
		}
	}
	return found
}

// await gives a drive of the cluster a resource that lists show, and that build completes.
func (s *Service) await(ctx context.Context, workspace, name string, d meta.DriveInfo) error {
	if ours, err := s.owns(ctx, workspace, name); !ours || d.ID == 0 || !clusterNameForm().MatchString(name) {
		return cmp.Or(err, ctx.Err())
	}
	r := &resource{Workspace: workspace, Name: name, Phase: deploying, Status: State{Awaited: d.ID}}
	r.Spec.Region = s.Regions.Default()
	r.Backdate(time.Unix(0, d.Created))
	if err := s.Drives.Create(ctx, r); !errs.Is(err, errs.Exist) {
		return err
	}
	return nil
}
