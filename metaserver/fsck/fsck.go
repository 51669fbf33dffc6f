// Package fsck checks a running cluster: a snapshot of its metadata for
// consistency, and the chunk servers against that snapshot.
//
// This package is not a supported API.
package fsck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// defaultBatch bounds memory. Naming the files of a batch of findings reads all
// directories, so it should not be small.
const defaultBatch = 250_000

// Cluster says how to reach a cluster.
type Cluster = snapshot.Config

// Kind classifies a finding.
type Kind string

// Kinds of findings. All but OverQuota are problems.
const (
	Metadata     Kind = "metadata"      // records contradict each other
	MissingStub  Kind = "missing-stub"  // files have blocks of a deleted fork that left no record
	DamagedFile  Kind = "damaged-file"  // some of its data has no intact copy
	DamagedBase  Kind = "damaged-base"  // the same, in an earlier state that only forks keep
	VanishedFile Kind = "vanished-file" // an imported bucket no longer serves its version
	BadCopy      Kind = "bad-copy"      // missing or corrupt, while another copy is intact
	LeakedBlock  Kind = "leaked-block"  // stored, but nothing refers to it
	Unchecked    Kind = "unchecked"     // a chunk server or a bucket did not answer, or leaks cannot be told
	OverQuota    Kind = "over-quota"    // legal after a quota was lowered
)

// Finding is something that the check found.
type Finding struct {
	Kind   Kind   `json:"kind"`
	Drive  string `json:"drive,omitempty"`
	Path   string `json:"path,omitempty"`
	Detail string `json:"detail"`
	Repair string `json:"repair,omitempty"` // what a repair would do
}

// Summary counts what was checked and found.
type Summary struct {
	Drives        uint64 `json:"drives"`
	Files         uint64 `json:"files"`
	Blocks        uint64 `json:"blocks"`
	Bytes         uint64 `json:"bytes"`
	PendingCopies uint64 `json:"pending_copies"` // that the cluster is already restoring
	Problems      uint64 `json:"problems"`
	Repairable    uint64 `json:"repairable"`
	Repaired      uint64 `json:"repaired"`
	// Withheld counts the repairable leaks that need Options.AllowMassDelete.
	Withheld uint64 `json:"withheld"`
}

// Options configures a check. The functions are required, and are not called concurrently.
type Options struct {
	Quick  bool // check that copies exist, without reading them, and skip the directories of snapshots
	Repair bool
	// AllowMassDelete lets Repair delete more than a twentieth of the stored data.
	AllowMassDelete bool
	Batch           uint64 // findings or lost blocks in memory at a time; 0 for the default

	Found     func(Finding)
	Progress  func(bytes uint64)
	Repairing func(planned Summary) // after all findings, before the first change
}

type checker struct {
	Options
	cluster *snapshot.Cluster
	plan    *plan
	sort    tree.Sort
	names   map[meta.DriveID]state.Drive

	mu             sync.Mutex // guards the fields below, plan and calls of Found
	summary        Summary
	stored, leaked maintenance.Amount // an object, whose size is not listed, counts as a full block
	down           map[chunk.ServerID]bool
	// unreachable are the buckets that have been reported as such.
	unreachable map[string]bool
}

// Run checks a cluster. An error means that the check or a repair could not be
// completed; problems in the cluster are findings.
func Run(ctx context.Context, cfg Cluster, o Options) (_ Summary, err error) {
	if o.Batch == 0 {
		o.Batch = defaultBatch
	}
	c := &checker{Options: o, names: map[meta.DriveID]state.Drive{}, down: map[chunk.ServerID]bool{}, unreachable: map[string]bool{}}
	if c.cluster, err = snapshot.Connect(ctx, cfg); err != nil {
		return Summary{}, err
	}
	defer c.cluster.Close()
	snap, err := snapshot.TakeForCheck(ctx, c.cluster)
	if err != nil {
		return Summary{}, err
	}
	defer func() { err = errors.Join(err, snap.Close()) }()
	if c.plan, err = newPlan(snap.Dir); err != nil {
		return Summary{}, err
	}
	defer c.plan.close()
	c.sort = sortOnDisk(ctx, snap.Dir, int(min(o.Batch, sortRun)))
	err = snap.View(ctx, 0, func(v kv.View) error {
		drives, err := state.Drives(v)
		for _, d := range drives {
			c.names[d.ID] = d
		}
		return err
	})
	for group := uint32(1); group < snap.Groups && err == nil; group++ {
		err = snap.View(ctx, group, func(v kv.View) error {
			return (&groupChecker{checker: c, id: group, view: v, buckets: map[string]bool{}}).run(ctx)
		})
	}
	if !o.AllowMassDelete && c.leaked.MuchOf(c.stored) {
		c.summary.Withheld = c.leaked.Pieces
	}
	if err == nil && o.Repair && c.summary.Repairable > c.summary.Withheld {
		o.Repairing(c.summary)
		c.summary.Repaired, err = c.plan.execute(ctx, c.cluster, c.summary.Withheld == 0)
	}
	return c.summary, err
}

func (c *checker) report(f Finding) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if f.Kind != OverQuota {
		c.summary.Problems++
	}
	c.Found(f)
}

func (c *checker) reportRepairable(f Finding, a action) error {
	f.Repair = a.String()
	c.report(f)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.summary.Repairable++
	return c.plan.add(a)
}

// groupChecker checks one drive group.
type groupChecker struct {
	*checker
	id           uint32
	view         kv.View
	repaired     kv.View         // view with the stubs that a repair restores; not for concurrent use
	trees        []fileTree      // of drives and snapshots
	buckets      map[string]bool // in use
	inconsistent bool            // the block table cannot be trusted to tell what is unused
}

// fileTree is a drive, or a snapshot with the name DRIVE@SNAPSHOT.
type fileTree struct {
	tree.Space
	name string
}

func (g *groupChecker) run(ctx context.Context) error {
	drives, err := state.GroupDrives(g.view)
	if err != nil {
		return err
	}
	if err := g.checkStubs(ctx); err != nil {
		return err
	}
	for _, d := range drives {
		if d.Dropped || d.ID.IsSnapshot() {
			continue
		}
		err := g.checkDrive(d)
		if err == nil {
			err = g.checkSnapshots(ctx, d)
		}
		if err != nil {
			return fmt.Errorf("drive %s: %w", d.Name, err)
		}
	}
	if err := g.reportGivenUp(); err != nil {
		return err
	}
	inconsistent := func(problem string) {
		g.inconsistent = true
		g.report(Finding{Kind: Metadata, Detail: fmt.Sprintf("group %d: %s", g.id, problem)})
	}
	err = state.CheckFamilies(g.view, inconsistent)
	if err == nil {
		err = tree.CheckBlocksUsing(g.view, g.sort, inconsistent)
	}
	if err == nil {
		err = g.checkCopies(ctx)
	}
	if err != nil || g.inconsistent {
		return err
	}
	rollback, err := state.Rollback(g.view)
	if rollback.Pending() {
		g.report(Finding{
			Kind:   Unchecked,
			Detail: fmt.Sprintf("group %d: leaks are not looked for, because its metadata is outdated; see `agentdrive status`", g.id),
		})
	} else if err == nil {
		err = g.findLeaks(ctx)
		if err == nil {
			err = g.findLeakedObjects(ctx)
		}
	}
	return err
}

// reportGivenUp names the drives that were lost with all replicas of the group, and are still listed.
func (g *groupChecker) reportGivenUp() error {
	for _, id := range slices.Sorted(maps.Keys(g.names)) {
		old, err := state.PredatesGiveUp(g.view, id)
		if err != nil {
			return err
		} else if d := g.names[id]; old && d.Group == g.id && !d.Deleting {
			if _, err := state.LoadDrive(g.view, id); errs.Is(err, errs.NotExist) {
				g.report(Finding{Kind: Metadata, Drive: d.Name, Detail: "the drive was lost with its group; restore it from a backup, and delete it"})
			}
		}
	}
	return nil
}

func (g *groupChecker) checkDrive(d state.DriveState) error {
	bytes, files, err := d.Space().Stats(g.view)
	if err != nil {
		return err
	}
	g.summary.Drives++
	g.summary.Files += files
	if err := g.checkListed(d); err != nil {
		return err
	}
	g.checkQuota(d.Name, meta.DirQuota{Bytes: bytes, Files: files, MaxBytes: d.MaxBytes, MaxFiles: d.MaxFiles})
	log, err := state.OpenWriteLog(g.view, d.ID)
	if err != nil {
		return err
	}
	if log.IsOpen() {
		g.report(Finding{Kind: Unchecked, Drive: d.Name, Detail: fmt.Sprintf(
			"the volume's last flushed writes are only in its write log, on chunk servers %v; see `agentdrive status`", log.Members)})
	}
	head := fileTree{d.Space(), d.Name}
	g.trees = append(g.trees, head)
	merge, _, err := state.MergeInto(g.view, d.ID)
	if err != nil || merge.Staged > 0 {
		g.report(Finding{Kind: Unchecked, Drive: d.Name, Detail: "a merge or rollback was in progress; check again"})
		return err
	}
	if err := g.checkTree(head); err != nil {
		return err
	}
	return g.checkDirQuotas(d)
}

func (g *groupChecker) checkListed(d state.DriveState) error {
	if g.names[d.ID].Group == g.id {
		return nil
	}
	f := Finding{Kind: Metadata, Drive: d.Name, Detail: fmt.Sprintf("drive %d is not in the cluster's list of drives", d.ID)}
	name := d.Name
	if meta.IsHiddenDrive(name) { // the record of its volume is gone too
		name = fmt.Sprintf("lost-volume-%d", d.ID)
	}
	return g.reportRepairable(f, action{Group: g.id, Drive: d.ID, Name: name})
}

func (g *groupChecker) checkDirQuotas(d state.DriveState) error {
	if g.inconsistent {
		return nil
	}
	quotas, err := d.Space().DirQuotas(g.view)
	for _, q := range quotas {
		g.checkQuota(d.Name, q)
	}
	return err
}

func (g *groupChecker) checkQuota(drive string, q meta.DirQuota) {
	if q.MaxBytes > 0 && q.Bytes > q.MaxBytes {
		g.report(Finding{Kind: OverQuota, Drive: drive, Path: q.Path, Detail: fmt.Sprintf("%d bytes, the quota is %d", q.Bytes, q.MaxBytes)})
	}
	if q.MaxFiles > 0 && q.Files > q.MaxFiles {
		g.report(Finding{Kind: OverQuota, Drive: drive, Path: q.Path, Detail: fmt.Sprintf("%d files, the quota is %d", q.Files, q.MaxFiles)})
	}
}

func (g *groupChecker) checkSnapshots(ctx context.Context, d state.DriveState) error {
	snapshots, err := state.Snapshots(g.view, d.ID)
	for i, s := range snapshots {
		files := fileTree{s.Space(), d.Name + "@" + s.Name}
		g.trees = append(g.trees, files)
		if cmp.Or(err, ctx.Err()) == nil && !g.Quick && (i == 0 || s.At != snapshots[i-1].At) {
			err = g.checkTree(files)
		}
	}
	return cmp.Or(err, ctx.Err())
}

func (g *groupChecker) checkTree(files fileTree) error {
	findings := g.newFileFindings(files, Metadata)
	var failed error
	err := files.CheckUsing(g.repaired, g.sort, func(ino meta.Ino, problem string) {
		g.inconsistent = true
		if ino == 0 {
			g.report(Finding{Kind: Metadata, Drive: files.name, Detail: problem})
		} else if failed == nil {
			failed = findings.add(ino, problem)
		}
	})
	return errors.Join(err, failed, findings.flush())
}

// fileFindings reports findings about inodes in batches, because finding paths
// means reading all directories.
type fileFindings struct {
	group   *groupChecker
	files   fileTree
	kind    Kind
	details map[meta.Ino][]string
	count   uint64
}

func (g *groupChecker) newFileFindings(files fileTree, kind Kind) *fileFindings {
	return &fileFindings{group: g, files: files, kind: kind, details: map[meta.Ino][]string{}}
}

func (f *fileFindings) add(ino meta.Ino, detail string) error {
	f.details[ino] = append(f.details[ino], detail)
	if f.count++; f.count%f.group.Batch != 0 {
		return nil
	}
	return f.flush()
}

func (f *fileFindings) flush() error {
	if len(f.details) == 0 {
		return nil
	}
	defer clear(f.details)
	return f.files.Paths(f.group.view, slices.Sorted(maps.Keys(f.details)), func(ino meta.Ino, path string) {
		for _, detail := range f.details[ino] {
			f.group.report(Finding{Kind: f.kind, Drive: f.files.name, Path: path, Detail: detail})
		}
	})
}
