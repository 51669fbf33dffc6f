package s3gateway

import (
	"context"
	"net/http"
	"slices"
	"time"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// A directory without objects below it is not listed. It is removed with its last object if S3
// made it, and otherwise only when a put needs its name: a program may be about to write there.

// useTimeout bounds the wait for a mount that does not say what it uses.
const useTimeout = 5 * time.Second

var errDirInUse = apiError(http.StatusConflict, "ExistingObjectIsDirectory",
	"The key is an empty directory that a mount is using, or that has a quota. Use another key.")

// subdir is a directory and its name.
type subdir struct {
	meta.DirName
	ino meta.Ino
}

// checkUnused fails with errs.Busy unless every mount says that no program has one of the
// directories open, or as its working directory.
func (b *bucket) checkUnused(dirs ...subdir) error {
	var files []meta.ReplacedFile
	for _, d := range dirs {
		files = append(files, meta.ReplacedFile{Ino: d.ino})
	}
	ctx, cancel := context.WithTimeout(b.ctx, useTimeout)
	defer cancel()
	unchecked, err := b.g.admin.CheckUnused(ctx, meta.DriveInfo{ID: b.claims.Drive, Group: b.claims.Group}, files)
	if err != nil || len(unchecked) > 0 {
		return errs.E("", errs.Busy, "a mount may be using the directory", err)
	}
	return nil
}

// rmdir fails with errs.Busy if the directory is mounted or has a quota, even if it is not empty.
func (b *bucket) rmdir(d subdir) error { return b.Do(b.ctx, &meta.Rmdir{Parent: d.Dir, Name: d.Name}) }

// prune removes the implied directories at the end of a path that are empty and unused.
func (b *bucket) prune(chain []meta.Attr, names []string) error {
	for i, name := range slices.Backward(names) {
		attr, err := b.Lookup(b.ctx, chain[i].Ino, name)
		if err != nil || attr.Size > 0 {
			return err
		}
		if o, err := b.load(attr); err != nil || !o.Implied {
			return err
		}
		dir := subdir{meta.DirName{Dir: chain[i].Ino, Name: name}, attr.Ino}
		if err := b.checkUnused(dir); err != nil {
			return err
		}
		if err := b.rmdir(dir); err != nil {
			return err
		}
	}
	return nil
}

// emptyTree lists a directory and those below it, parents first. It fails with errs.IsDir if
// there is anything else, or if one of them is an object.
func (b *bucket) emptyTree(parent meta.Ino, name string, top meta.Attr) ([]subdir, error) {
	taken := errs.E("", errs.IsDir, "", nil)
	if o, err := b.load(top); err != nil {
		return nil, err
	} else if o.Marker || b.client.Mode() != meta.ReadWrite {
		return nil, taken
	}
	tree := []subdir{{meta.DirName{Dir: parent, Name: name}, top.Ino}}
	for i := 0; i < len(tree); i++ {
		for from, done := "", false; !done; {
			page, err := pathfs.Call[*meta.SortedResult](b.ctx, b.Scope, &meta.ListSorted{Dir: tree[i].ino, From: from, Xattr: xattrRecord})
			if isMissing(err) && !b.client.Over() {
				break
			} else if err != nil {
				return nil, err
			}
			for _, e := range page.Entries {
				if o := objectOf(e.Attr, e.Xattr); !o.IsDir() || o.Marker {
					return nil, taken
				}
				tree, from = append(tree, subdir{meta.DirName{Dir: tree[i].ino, Name: e.Name}, e.Attr.Ino}), e.Name+"/\x00"
			}
			done = page.EOF
		}
	}
	return tree, nil
}

// freeName removes the emptyTree that has a name, if there is one.
func (b *bucket) freeName(parent meta.Ino, name string) error {
	top, err := b.Lookup(b.ctx, parent, name)
	if isMissing(err) || err == nil && !top.IsDir() {
		return nil
	} else if err != nil {
		return err
	}
	tree, err := b.emptyTree(parent, name, top)
	if err != nil {
		return err
	}
	if b.checkUnused(tree...) != nil {
		return errDirInUse
	}
	// The way down stops at a mounted directory, before anything in it is removed.
	up := slices.Clone(tree)
	slices.Reverse(up)
	for _, dir := range append(tree, up...) {
		if err := b.rmdir(dir); errs.Is(err, errs.Busy) {
			return errDirInUse
		} else if err != nil && !errs.Is(err, errs.NotEmpty) && !isMissing(err) {
			return err
		}
	}
	return nil
}
