package transfer

import (
	"context"

	"agentdrive/internal/errs"
)

// dryRun is a Filesystem that reads another, and ignores changes. A directory that
// would have been created appears empty.
type dryRun struct{ real Filesystem }

func (f dryRun) locate(ctx context.Context, path string) (string, entry, error) {
	return f.real.locate(ctx, path)
}

func (f dryRun) openDir(ctx context.Context, path string) (directory, error) {
	d, err := f.real.openDir(ctx, path)
	if errs.Is(err, errs.NotExist) {
		return dryDir{}, nil
	}
	return dryDir{d}, err
}

func (f dryRun) openFile(ctx context.Context, path string) (source, error) {
	return f.real.openFile(ctx, path)
}

func (f dryRun) absolute(path string) (abs, top string, err error) { return f.real.absolute(path) }

func (f dryRun) sessionLost(ctx context.Context, err error) bool { return f.real.sessionLost(ctx, err) }

func (f dryRun) broken() error                                { return f.real.broken() }
func (dryRun) mkdirAll(context.Context, string, uint32) error { return nil }
func (dryRun) sync(context.Context, string) error             { return nil }

type dryDir struct {
	real directory // nil if it does not exist
}

func (d dryDir) list(ctx context.Context) ([]entry, error) {
	if d.real == nil {
		return nil, nil
	}
	return d.real.list(ctx)
}

func (d dryDir) stat(ctx context.Context, name string) (entry, error) {
	if d.real == nil {
		return entry{}, errs.E("", errs.NotExist, "", nil)
	}
	return d.real.stat(ctx, name)
}

func (d dryDir) acl(ctx context.Context, name string) ([]byte, error) { return d.real.acl(ctx, name) }

func (d dryDir) enter(ctx context.Context, name string) (directory, error) {
	if e, err := statIfExists(ctx, d, name); e == nil || !e.isDir() {
		return dryDir{}, err
	}
	sub, err := d.real.enter(ctx, name)
	return dryDir{sub}, err
}

func (d dryDir) open(ctx context.Context, name string) (source, error) { return d.real.open(ctx, name) }

func (d dryDir) close() {
	if d.real != nil {
		d.real.close()
	}
}

func (dryDir) putFile(_ context.Context, c *content, _ bool) error {
	c.progress.Bytes.Add(int64(c.size))
	c.progress.Done.Add(int64(c.size))
	return nil
}

func (dryDir) prepareDir(context.Context, entry, *entry) error    { return nil }
func (dryDir) finish(context.Context, *entry) error               { return nil }
func (dryDir) putSymlink(context.Context, entry) error            { return nil }
func (dryDir) link(context.Context, string, string) (bool, error) { return true, nil }
func (dryDir) setAttrs(context.Context, entry) error              { return nil }
func (dryDir) remove(context.Context, entry) error                { return nil }
