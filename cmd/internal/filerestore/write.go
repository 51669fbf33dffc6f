package filerestore

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/fuseclient/direct"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/backup"
	"agentdrive/metaserver/meta"
)

func (j *Job) restore(ctx context.Context, it item) error {
	s := j.held.Sub()
	defer s.Release()
	old, err := it.occupant(ctx, s)
	if err != nil {
		return err
	}
	switch todo := j.decide(it, old); {
	case todo == conflict: // it has appeared since the survey
		return j.refusal(it.path)
	case todo == unchanged:
		j.count(func(r *Result) { r.Unchanged++ })
	case todo == keep:
		j.count(func(r *Result) { r.Kept++ })
	case it.IsDir():
		return j.restoreDir(ctx, s, it, old)
	default:
		return j.restoreFile(ctx, s, it, old)
	}
	return nil
}

func (j *Job) restoreDir(ctx context.Context, s *direct.Scope, it item, old *meta.Attr) (err error) {
	var dir meta.Ino
	if old == nil {
		dir, err = j.create(ctx, s, it, nil)
	} else {
		dir = old.Ino
		if j.Existing == Overwrite || it.path == "/" && old.Size == 0 {
			err = j.setAttrs(ctx, s, it, *old)
		}
	}
	if err != nil {
		return errs.E("", errs.Other, fmt.Sprintf("%q", it.path), err)
	}
	list, err := j.children(it, dir)
	if err != nil {
		return err
	}
	// Only one goroutine walks the tree and uses j.linked.
	inTurn := func(child item) bool { return child.IsDir() || child.Nlink > 1 }
	g, running := errgroup.WithContext(ctx)
	g.SetLimit(workers)
	for _, child := range list {
		if !inTurn(child) && running.Err() == nil {
			g.Go(func() error { return j.restore(running, child) })
		}
	}
	err = g.Wait()
	for _, child := range list {
		if inTurn(child) && err == nil {
			err = j.restore(ctx, child)
		}
	}
	if err != nil {
		return err
	}
	now, err := s.Stat(ctx, dir)
	if err != nil || now.Size != it.Size || now.Mtime == it.Mtime { // with other entries, it keeps its own time
		return err
	}
	return s.Do(ctx, &meta.SetAttr{Ino: dir, Set: meta.SetAtime | meta.SetMtime, Atime: it.Atime, Mtime: it.Mtime})
}

func (j *Job) restoreFile(ctx context.Context, s *direct.Scope, it item, old *meta.Attr) error {
	ino, err := j.create(ctx, s, it, old)
	if err == nil && it.Nlink > 1 {
		j.linked[it.Ino] = ino
		_, err = it.occupant(ctx, j.held)
	}
	switch damaged := errs.Is(err, errs.Corrupt); {
	case damaged && j.OnDamage != nil:
		j.count(func(r *Result) {
			r.Damaged++
			j.OnDamage(it.path, err)
		})
	case damaged:
		return errs.E("", errs.Other, fmt.Sprintf("%q", it.path), err).WithHint("choose another backup, or add --skip-damaged to restore the other files")
	case err != nil:
		return errs.E("", errs.Other, fmt.Sprintf("%q", it.path), err)
	default:
		j.count(func(r *Result) {
			r.Restored++
			if old != nil {
				r.Replaced++
				j.replaced = append(j.replaced, it.replacing(old))
			}
		})
	}
	return nil
}

// create builds a file or an empty directory under a temporary name, and renames it. That
// name is the same in each run, so the next removes what a killed one has left.
func (j *Job) create(ctx context.Context, s *direct.Scope, it item, old *meta.Attr) (meta.Ino, error) {
	temp := fmt.Sprintf("%s%.12x", direct.TempPrefix, sha256.Sum256([]byte(it.name())))
	var remove meta.Op = &meta.Unlink{Parent: it.dir, Name: temp}
	if it.IsDir() {
		remove = &meta.Rmdir{Parent: it.dir, Name: temp}
	}
	ino, err := j.build(ctx, s, it, temp)
	if errs.Is(err, errs.Exist) {
		if err = s.Do(ctx, remove); err == nil {
			ino, err = j.build(ctx, s, it, temp)
		}
	}
	rename := &meta.Rename{OldParent: it.dir, OldName: temp, NewParent: it.dir, NewName: it.name(), Flags: meta.RenameNoReplace}
	if err == nil && old != nil { // the old file must outlive a loss of the buffered data
		rename.Flags = 0
		if err = keepACL(ctx, s, it, *old, ino); err == nil {
			err = s.Sync(ctx)
		}
		if err == nil {
			err = s.Lost()
		}
		if err == nil {
			err = j.checkUnused(ctx, it.replacing(old))
		}
	}
	if err == nil {
		if now, lookupErr := s.Lookup(ctx, it.dir, temp); errs.Is(lookupErr, errs.NotExist) || lookupErr == nil && now.Ino != ino {
			return 0, errs.E("", errs.Busy, "another restore is writing the same file", nil).WithHint("run one at a time")
		}
		err = s.Do(ctx, rename)
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
		defer cancel()
		_ = s.Do(ctx, remove) // err is the one to report
	}
	return ino, err
}

// keepACL leaves in force an ACL that may be newer than the backup.
func keepACL(ctx context.Context, s *direct.Scope, it item, old meta.Attr, restored meta.Ino) error {
	acl, err := s.ACL(ctx, old)
	if acl == nil || !it.IsRegular() {
		return err
	}
	return s.CopyAccess(ctx, old, acl, restored)
}

func (j *Job) build(ctx context.Context, s *direct.Scope, it item, name string) (meta.Ino, error) {
	if it.Nlink > 1 && j.linked[it.Ino] != 0 {
		return j.linked[it.Ino], s.Do(ctx, &meta.Link{Ino: j.linked[it.Ino], Parent: it.dir, Name: name})
	}
	// Unlike Scope.Make, this inherits no ACL.
	op := &meta.Make{Parent: it.dir, Name: name, Mode: it.kind() | 0o600, Rdev: it.Rdev, Excl: true}
	if it.kind() == meta.ModeSymlink {
		target, err := backup.Read[*meta.BytesResult](j.From, &meta.Readlink{Ino: it.Ino})
		if err != nil {
			return 0, err
		}
		op.Mode, op.Target = it.Mode, string(target.Data)
	}
	made, err := direct.Call[*meta.EntryResult](ctx, s, op)
	if err == nil && it.IsRegular() {
		err = j.fill(ctx, s, it, made.Attr.Ino)
	}
	if err != nil {
		return 0, err
	}
	return made.Attr.Ino, j.setAttrs(ctx, s, it, made.Attr)
}

func (j *Job) fill(ctx context.Context, s *direct.Scope, it item, ino meta.Ino) error {
	f, end := s.Open(ino), uint64(0)
	err := j.From.Content(it.Attr, func(data []byte, off uint64) error {
		end = off + uint64(len(data))
		j.count(func(r *Result) { r.Bytes += uint64(len(data)) })
		return cmp.Or(f.Write(ctx, data, off), ctx.Err())
	})
	if err != nil || end == it.Size {
		return err
	}
	return s.Do(ctx, &meta.SetAttr{Ino: ino, Set: meta.SetSize, Size: it.Size})
}

// setAttrs sets the owner first, since that clears setuid bits and capabilities.
func (j *Job) setAttrs(ctx context.Context, s *direct.Scope, it item, now meta.Attr) error {
	if it.UID != now.UID || it.GID != now.GID {
		if err := s.Do(ctx, &meta.SetAttr{Ino: now.Ino, Set: meta.SetUID | meta.SetGID, UID: it.UID, GID: it.GID}); err != nil {
			return err
		}
	}
	if it.Xattrs || now.Xattrs {
		if err := j.setXattrs(ctx, s, it, now.Ino); err != nil {
			return err
		}
	}
	op := &meta.SetAttr{Ino: now.Ino, Set: meta.SetAtime | meta.SetMtime, Mode: it.Mode & meta.ModePerm, Atime: it.Atime, Mtime: it.Mtime}
	if it.kind() != meta.ModeSymlink {
		op.Set |= meta.SetMode
	}
	return s.Do(ctx, op)
}

func (j *Job) setXattrs(ctx context.Context, s *direct.Scope, it item, ino meta.Ino) error {
	want, wantErr := backup.Read[*meta.NamesResult](j.From, &meta.ListXattr{Ino: it.Ino})
	have, err := direct.Call[*meta.NamesResult](ctx, s, &meta.ListXattr{Ino: ino})
	if err := cmp.Or(wantErr, err); err != nil {
		return err
	}
	for _, name := range have.Names {
		if !slices.Contains(want.Names, name) {
			if err := s.Do(ctx, &meta.RemoveXattr{Ino: ino, Name: name}); err != nil {
				return err
			}
		}
	}
	for _, name := range want.Names {
		value, err := backup.Read[*meta.BytesResult](j.From, &meta.GetXattr{Ino: it.Ino, Name: name})
		if err == nil {
			err = s.Do(ctx, &meta.SetXattr{Ino: ino, Name: name, Value: value.Data})
		}
		if err != nil {
			return err
		}
	}
	return nil
}
