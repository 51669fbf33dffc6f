package filerestore

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"agentdrive/fuseclient/pathfs"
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

func (j *Job) restoreDir(ctx context.Context, s *pathfs.Tree, it item, old *meta.Attr) (err error) {
	var dir meta.Attr
	if old == nil {
		dir, err = j.create(ctx, s, it, nil)
	} else {
		dir = *old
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
	now, err := s.Stat(ctx, dir.Ino)
	if err != nil || now.Size != it.Size || now.Mtime == it.Mtime { // with other entries, it keeps its own time
		return err
	}
	return s.Do(ctx, &meta.SetAttr{Ino: dir.Ino, Set: meta.SetAtime | meta.SetMtime, Atime: it.Atime, Mtime: it.Mtime})
}

func (j *Job) restoreFile(ctx context.Context, s *pathfs.Tree, it item, old *meta.Attr) error {
	made, err := j.create(ctx, s, it, old)
	if err == nil && it.Nlink > 1 {
		j.linked[it.Ino] = made.Ino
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

// create makes a file or an empty directory, which gets its name only when it is complete.
func (j *Job) create(ctx context.Context, s *pathfs.Tree, it item, old *meta.Attr) (meta.Attr, error) {
	return s.Install(ctx, it.place(), old != nil, func(temp pathfs.Place) (meta.Ino, error) {
		ino, err := j.build(ctx, s, it, temp.Name)
		if err != nil || old == nil {
			return ino, err
		}
		if it.IsRegular() { // an ACL on the drive may be newer than the backup
			err = s.InheritAccess(ctx, it.place(), ino)
		}
		if err == nil { // the old file must outlive a loss of the buffered data
			err = s.Flush(ctx)
		}
		if err == nil {
			err = j.checkUnused(ctx, it.replacing(old))
		}
		return ino, err
	})
}

func (j *Job) build(ctx context.Context, s *pathfs.Tree, it item, name string) (meta.Ino, error) {
	if it.Nlink > 1 && j.linked[it.Ino] != 0 {
		return j.linked[it.Ino], s.Do(ctx, &meta.Link{Ino: j.linked[it.Ino], Parent: it.dir.Ino, Name: name})
	}
	// Unlike Tree.Add, this inherits no ACL.
	op := &meta.Make{Parent: it.dir.Ino, Name: name, Mode: it.kind() | 0o600, Rdev: it.Rdev, Excl: true}
	if it.kind() == meta.ModeSymlink {
		target, err := backup.Read[*meta.BytesResult](j.From, &meta.Readlink{Ino: it.Ino})
		if err != nil {
			return 0, err
		}
		op.Mode, op.Target = it.Mode, string(target.Data)
	}
	made, err := pathfs.Call[*meta.EntryResult](ctx, s.Scope, op)
	if err == nil && it.IsRegular() {
		err = j.fill(ctx, s, it, made.Attr.Ino)
	}
	if err != nil {
		return 0, err
	}
	return made.Attr.Ino, j.setAttrs(ctx, s, it, made.Attr)
}

func (j *Job) fill(ctx context.Context, s *pathfs.Tree, it item, ino meta.Ino) error {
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
func (j *Job) setAttrs(ctx context.Context, s *pathfs.Tree, it item, now meta.Attr) error {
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

func (j *Job) setXattrs(ctx context.Context, s *pathfs.Tree, it item, ino meta.Ino) error {
	want, wantErr := backup.Read[*meta.NamesResult](j.From, &meta.ListXattr{Ino: it.Ino})
	have, err := pathfs.Call[*meta.NamesResult](ctx, s.Scope, &meta.ListXattr{Ino: ino})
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
