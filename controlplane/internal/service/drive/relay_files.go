package drive

import (
	"cmp"
	"context"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/drivediff"
	"agentdrive/metaserver/meta"
)

// change forwards a call that changes the files of target. Like the REST routes, it
// says how many mounts could not be checked, but not which.
func change[C any](ctx context.Context, c relay, target *resource, group *uint32, call *C) (meta.MergeReply, error) {
	return c.merges.runOnce(ctx, c.key, c.method+" "+target.Name, func(ctx context.Context, _ uint64) (meta.MergeReply, error) {
		reply, err := forward[meta.MergeReply](ctx, c, target, group, call) // the client has set Request
		reply.Target = target.Name
		for i := range reply.Unchecked {
			reply.Unchecked[i] = "a mount"
		}
		return reply, err
	})
}

func (c relay) cancelChange(context.Context, *meta.Empty) (meta.Empty, error) {
	c.merges.forget(c.key, nil)
	return meta.Empty{}, nil
}

func (c relay) rollBack(ctx context.Context, call *meta.SnapshotCall) (meta.MergeReply, error) {
	r, err := c.byID(ctx, call.Drive, toRollBack)
	if err != nil {
		return meta.MergeReply{}, err
	}
	call.Author = Author(c.req.Principal)
	return change(ctx, c, r, &call.Group, call)
}

func (c relay) merge(ctx context.Context, call *meta.MergeCall) (reply meta.MergeReply, _ error) {
	update := call.Options != nil && call.Options.Update
	forkAccess, parentAccess := toMerge(update)
	fork, err := c.byID(ctx, call.Drive, forkAccess)
	if err != nil {
		return reply, err
	}
	target, err := c.openParent(ctx, c.req, fork, parentAccess)
	if err != nil {
		return reply, err
	}
	if update {
		target = fork
	}
	call.Author = Author(c.req.Principal)
	return change(ctx, c, target, &call.Group, call)
}

func (c relay) progress(ctx context.Context, call *meta.ProgressCall) (meta.Progress, error) {
	p, err := forwardIf[meta.Progress](ctx, c, toDescribe, call.Drive, &call.Group, call)
	if p.Obstacle != "" { // it may name files and users that the account must not see
		p.Obstacle = "programs use files that would change"
	}
	return p, err
}

// confined is byID for a call with a selection.
func (c relay) confined(ctx context.Context, id meta.DriveID, need func(path string) access, root, name *meta.RawPath) (*resource, error) {
	r, err := c.byID(ctx, id, toDescribe)
	if err != nil {
		return nil, err
	}
	return r, c.confine(ctx, c.req, r, need, root, name)
}

func (c relay) revert(ctx context.Context, call *meta.RevertCall) (meta.MergeReply, error) {
	r, err := c.confined(ctx, call.Drive, toWrite, &call.Root, &call.Path)
	if err == nil {
		err = c.authorizeRevert(ctx, c.req, r, call)
	}
	if err != nil {
		return meta.MergeReply{}, err
	}
	call.Author, call.By = Author(c.req.Principal), c.viaInCluster(c.req.Workspace, call.By)
	reply, err := change(ctx, c, r, &call.Group, call)
	reply.Redone = c.viaInWorkspace(c.req.Workspace, reply.Redone)
	return reply, err
}

func (c relay) timeline(ctx context.Context, call *meta.TimelineCall) (meta.TimelineReply, error) {
	r, err := c.confined(ctx, call.Drive, toRead, &call.Root, &call.Path)
	if err != nil {
		return meta.TimelineReply{}, err
	}
	call.Token, call.Account, call.By = "", c.viewer(c.req.Principal), c.viaInCluster(c.req.Workspace, call.By)
	page, err := forward[meta.TimelineReply](ctx, c, r, &call.Group, call)
	for i, e := range page.Entries {
		page.Entries[i].Via = c.viaInWorkspace(c.req.Workspace, e.Via)
	}
	return page, err
}

func (c relay) compare(ctx context.Context, call *meta.DiffCall) (page meta.DiffReply, _ error) {
	root := call.Root
	r, err := c.confined(ctx, call.To.Drive, toRead, &root, &call.Path)
	if err != nil {
		return page, err
	}
	if call.By != "" || call.Root != "" { // otherwise patterns start at the drive's root
		call.Root = root
	}
	call.By = c.viaInCluster(c.req.Workspace, call.By)
	paths := []string{string(call.Path)}
	if call.Gitignore { // which reads the files from the root down to the path
		paths = append(paths, cmp.Or(string(call.Root), "/"))
	}
	for _, name := range paths {
		if err := c.authorizeSides(ctx, r, call, toRead(name)); err != nil {
			return page, err
		}
	}
	if call.FoldRoot != "" { // folding reads .gitignore files from there down
		call.FoldRoot = root
		if c.authorizeSides(ctx, r, call, toRead(string(root))) != nil {
			call.FoldRoot = call.Path
		}
	}
	page, err = forward[meta.DiffReply](ctx, c, r, &call.Group, call)
	page.Changes = slices.DeleteFunc(page.Changes, func(found meta.PathChange) bool { return movedOut(drivediff.Diff{Call: *call}, found) })
	return page, err
}

// authorizeSides checks every drive whose files a diff of r shows.
func (c relay) authorizeSides(ctx context.Context, r *resource, call *meta.DiffCall, need access) error {
	err := c.authorize(ctx, c.req, r, need)
	hasFrom := call.From != meta.Version{}
	if err == nil && hasFrom {
		_, err = c.byID(ctx, call.From.Drive, need)
	}
	if err == nil && (call.Parent || !hasFrom && call.By == "") {
		_, err = c.openParent(ctx, c.req, r, need)
	}
	return err
}

func (c relay) readFile(ctx context.Context, call *meta.ReadFileCall) (reply meta.ReadFileReply, _ error) {
	name, err := cleanPath(string(call.Path))
	if err != nil {
		return reply, err
	}
	call.Path = []byte(name)
	need := toRead(name)
	if call.Past != nil { // it names an inode, which could be anywhere
		need = toRead("/")
	}
	r, err := c.byID(ctx, call.Version.Drive, need)
	if err == nil && call.MergeBase {
		_, err = c.openParent(ctx, c.req, r, need)
	}
	if err != nil {
		return reply, err
	}
	return forward[meta.ReadFileReply](ctx, c, r, &call.Group, call)
}

// feed follows the rules that the servers have for a token, since they trust the control plane's calls.
func (c relay) feed(ctx context.Context, call *meta.FeedCall) (reply meta.FeedReply, _ error) {
	root, name := meta.RawPath(""), meta.RawPath(call.Path)
	r, err := c.confined(ctx, call.Drive, toRead, &root, &name)
	if err != nil {
		return reply, err
	}
	call.Path = string(name)
	if reply, err = forward[meta.FeedReply](ctx, c, r, &call.Group, call); err != nil || len(reply.Changes) == 0 {
		return reply, err
	}
	// The call may have waited while the permissions changed.
	if _, err := c.byID(ctx, call.Drive, toRead(call.Path)); err != nil {
		return reply, err
	}
	// The client chooses Root, so it must still be what the path names.
	start := &meta.FeedCall{Drive: call.Drive, Path: call.Path}
	now, err := forward[meta.FeedReply](ctx, c, r, &start.Group, start)
	if err == nil && now.Root != call.Root {
		err = errs.E("", errs.Range, call.Path+" is another directory now", nil)
	}
	return reply, err
}
