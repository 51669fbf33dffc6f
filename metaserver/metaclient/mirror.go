package metaclient

import (
	"context"
	"iter"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
)

// Source returns the bucket behind a drive. For usage, see meta.SourceCall.
func (c *Client) Source(ctx context.Context, drive string, usage bool) (r meta.SourceReply, err error) {
	if m, err := c.Map(ctx); err != nil || m.ClusterVersion < meta.GateImports { // older servers lack the call
		return r, err
	}
	d, err := c.findLiveDrive(ctx, drive)
	if err == nil {
		err = c.Leader(ctx, d.Group, meta.CallDriveSource, &meta.SourceCall{Group: d.Group, Drive: d.ID, Usage: usage}, &r)
	}
	return r, err
}

// BeginImport prepares a drive for PutObjects. An empty drive becomes meta.SourceImporting, and a fork
// of the location's mirror becomes meta.SourceStaging. For a drive that has one of those roles and
// the same location, BeginImport only changes the run (see meta.SourceCall). errs.Exist: the drive has files or another source.
func (c *Client) BeginImport(ctx context.Context, drive, location string, run uint64) error {
	return c.changeSource(ctx, drive, meta.CallBeginImport, meta.SourceCall{Location: location, Run: run, KnowsServices: true})
}

// FinishImport makes a meta.SourceImporting drive a mirror, and allows the merge of a meta.SourceStaging fork.
// For a mirror, it records that a refresh has finished.
func (c *Client) FinishImport(ctx context.Context, drive string, versioned bool, run uint64) error {
	return c.changeSource(ctx, drive, meta.CallFinishImport, meta.SourceCall{Versioned: versioned, Run: run})
}

// Detach starts to copy the data of a mirror and of all its forks into the cluster. The copy is complete
// when Source reports no bytes. errs.Again: the servers are still checking the bucket; repeat the call at once.
func (c *Client) Detach(ctx context.Context, drive string) error {
	return c.changeSource(ctx, drive, meta.CallDetach, meta.SourceCall{})
}

func (c *Client) changeSource(ctx context.Context, drive, method string, call meta.SourceCall) error {
	if err := c.needVersion(ctx, meta.GateImports, "a drive with a bucket behind it"); err != nil {
		return err
	}
	d, err := c.findLiveDrive(ctx, drive)
	if err != nil {
		return err
	}
	call.Group, call.Drive = d.Group, d.ID
	return c.Leader(ctx, d.Group, method, &call, &meta.Empty{})
}

// PutObjects applies any number of changes to a drive that BeginImport has prepared; see meta.PutObjectsCall.
func (c *Client) PutObjects(ctx context.Context, drive string, changes []meta.ObjectChange, run uint64) error {
	d, err := c.findLiveDrive(ctx, drive)
	if err != nil {
		return err
	}
	for batch := range slices.Chunk(changes, meta.MaxObjectsPerCall) {
		call := meta.PutObjectsCall{Group: d.Group, Drive: d.ID, Run: run, Changes: batch}
		if err := c.Leader(ctx, d.Group, meta.CallPutObjects, &call, &meta.Empty{}); err != nil {
			return err
		}
	}
	return nil
}

// ListObjects yields all files and directories of a drive but its root, in the order of meta.ListObjectsCall.
// It holds one page at a time, and ends after an error.
func (c *Client) ListObjects(ctx context.Context, drive string) iter.Seq2[meta.ObjectFile, error] {
	return func(yield func(meta.ObjectFile, error) bool) {
		d, err := c.findLiveDrive(ctx, drive)
		call := meta.ListObjectsCall{Group: d.Group, Drive: d.ID}
		for err == nil {
			var page meta.ObjectsReply
			if err = c.Leader(ctx, d.Group, meta.CallListObjects, &call, &page); err != nil {
				break
			}
			for _, f := range page.Files {
				if !yield(f, nil) {
					return
				}
				call.After = meta.RawPath(meta.SortKey(string(f.Path), f.Mode))
			}
			if !page.More {
				return
			}
		}
		yield(meta.ObjectFile{}, err)
	}
}

// StatObjects returns one file for each of any number of paths of DRIVE or DRIVE@SNAPSHOT; see meta.StatObjectsCall.
func (c *Client) StatObjects(ctx context.Context, name string, mergeBase bool, paths []meta.RawPath) ([]meta.ObjectFile, error) {
	v, group, err := c.findVersion(ctx, name)
	if err != nil {
		return nil, err
	}
	var files []meta.ObjectFile
	for batch := range slices.Chunk(paths, meta.MaxObjectsPerCall) {
		var reply meta.ObjectsReply
		call := meta.StatObjectsCall{Group: group, Drive: v.Drive, Snapshot: v.Snapshot, MergeBase: mergeBase, Paths: batch, KnowsServices: true}
		if err := c.Leader(ctx, group, meta.CallStatObjects, &call, &reply); err != nil {
			return nil, err
		}
		files = append(files, reply.Files...)
	}
	return files, nil
}

// SetService records the service of a drive's family, if the chunk servers can use it. For implied, see meta.SourceCall.
// errs.Version: the cluster or a chunk server is too old.
func (c *Client) SetService(ctx context.Context, drive string, service chunk.Service, implied bool) error {
	if err := c.needVersion(ctx, meta.GateBucketServices, "a drive's own S3 service"); err != nil {
		return err
	}
	return c.changeSource(ctx, drive, meta.CallSetService, meta.SourceCall{Service: service, Implied: implied})
}

// SetCopying starts the copy of Detach without detaching the family, or cancels that copy. errs.Again: see Detach.
func (c *Client) SetCopying(ctx context.Context, drive string, copying bool) error {
	if err := c.needVersion(ctx, meta.GateBucketServices, "canceling a detach"); err != nil {
		return err
	}
	return c.changeSource(ctx, drive, meta.CallSetCopying, meta.SourceCall{Copying: copying})
}

// Pushed returns the records of a fork's pushes, by path.
func (c *Client) Pushed(ctx context.Context, fork string) (map[string]meta.PushedPath, error) {
	if err := c.needVersion(ctx, meta.GatePushRecords, "a push"); err != nil {
		return nil, err
	}
	d, err := c.findLiveDrive(ctx, fork)
	records, call := map[string]meta.PushedPath{}, meta.ListObjectsCall{Group: d.Group, Drive: d.ID}
	for more := true; more && err == nil; {
		var page meta.PushedReply
		err = c.Leader(ctx, d.Group, meta.CallListPushed, &call, &page)
		for _, r := range page.Paths {
			records[r.Path], call.After = r, meta.RawPath(r.Path)
		}
		more = len(page.Paths) > 0
	}
	return records, err
}
