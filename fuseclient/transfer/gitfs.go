package transfer

import (
	"context"
	"fmt"
	"io"
	"net/url"
	"path"

	"agentdrive/internal/errs"
	"agentdrive/internal/gitrepo"
	"agentdrive/metaserver/meta"
)

// ExportGit exports the repository of a working tree on the drive. Unless it fails, the caller closes the result.
func (d Drive) ExportGit(ctx context.Context, req gitrepo.Request) (*gitrepo.Export, error) {
	x, err := gitrepo.NewExport(ctx, gitFS{d}, req)
	if err == nil {
		x.Source = fmt.Sprintf("%d:%s", d.Client.DriveID(), url.PathEscape(req.Dir))
	}
	return x, err
}

// gitFS is a Filesystem in the form that package gitrepo reads.
type gitFS struct{ fs Filesystem }

func (e entry) forGit() gitrepo.Entry {
	return gitrepo.Entry{Name: e.name, Target: e.target, Mode: e.mode, Inode: e.id.inode, Size: e.size, Mtime: e.mtime, Ctime: e.ctime}
}

func (g gitFS) List(ctx context.Context, dir string) (_ gitrepo.Entry, list []gitrepo.Entry, _ error) {
	_, own, err := g.fs.locate(ctx, dir)
	if err != nil {
		return gitrepo.Entry{}, nil, err
	} else if !own.isDir() {
		return gitrepo.Entry{}, nil, errs.E("", errs.NotDir, "", nil)
	}
	d, err := g.fs.openDir(ctx, dir)
	if err != nil {
		return gitrepo.Entry{}, nil, err
	}
	defer d.close()
	entries, err := d.list(ctx)
	for _, e := range entries {
		list = append(list, e.forGit())
	}
	return own.forGit(), list, err
}

func (g gitFS) Open(ctx context.Context, name string) (gitrepo.File, error) {
	f, err := g.fs.openFile(ctx, name)
	if err != nil {
		return nil, err
	}
	e, err := f.stat(ctx)
	if err == nil && e.kind() != meta.ModeRegular {
		err = errs.E("", errs.NotExist, "", nil)
	}
	if err != nil {
		f.close()
		return nil, err
	}
	e.name = path.Base(name)
	return gitFile{f, e.forGit()}, nil
}

type gitFile struct {
	from  source
	entry gitrepo.Entry
}

func (f gitFile) Stat() gitrepo.Entry { return f.entry }
func (f gitFile) Section(ctx context.Context, off, length uint64) io.ReadCloser {
	return f.from.section(ctx, off, length)
}

func (f gitFile) Close() { f.from.close() }
