//go:build linux

package kernel

import (
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// makeEntry runs a Make that fails if the name exists.
func (f *fileSystem) makeEntry(h *fuse.InHeader, op *meta.Make, out *fuse.EntryOut) fuse.Status {
	op.Cred, op.Parent = f.creatorCred(h, op.Mode), f.ino(h.NodeId)
	op.Excl = !op.Unnamed() // without a name, Excl marks the draft of an upload
	_, _, err := f.doEntry(h, op, answerNew, out)
	return status(err)
}

// Mknod implements fuse.RawFileSystem.
func (f *fileSystem) Mknod(_ <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	return f.makeEntry(&in.InHeader, f.withUmask(&meta.Make{Name: name, Mode: in.Mode, Rdev: in.Rdev}, in.Umask), out)
}

// Mkdir implements fuse.RawFileSystem.
func (f *fileSystem) Mkdir(_ <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	op := &meta.Make{Name: name, Mode: in.Mode&meta.ModePerm | meta.ModeDir}
	return f.makeEntry(&in.InHeader, f.withUmask(op, in.Umask), out)
}

// Symlink implements fuse.RawFileSystem.
func (f *fileSystem) Symlink(_ <-chan struct{}, h *fuse.InHeader, target, name string, out *fuse.EntryOut) fuse.Status {
	return f.makeEntry(h, &meta.Make{Name: name, Mode: meta.ModeSymlink | 0o777, Target: target}, out)
}

// Readlink implements fuse.RawFileSystem.
func (f *fileSystem) Readlink(_ <-chan struct{}, h *fuse.InHeader) ([]byte, fuse.Status) {
	r, _, err := do[*meta.BytesResult](f, h, &meta.Readlink{Ino: f.ino(h.NodeId)})
	if err != nil {
		return nil, status(err)
	}
	if len(r.Data) > meta.MaxTarget {
		return nil, status(errs.E("kernel.readlink", errs.IO, "target longer than any", nil))
	}
	return r.Data, fuse.OK
}

// Link implements fuse.RawFileSystem.
func (f *fileSystem) Link(_ <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) fuse.Status {
	op := &meta.Link{Cred: f.cred(&in.InHeader), Ino: f.ino(in.Oldnodeid), Parent: f.ino(in.NodeId), Name: name}
	_, _, err := f.doEntry(&in.InHeader, op, answerNew, out)
	if call := f.conn.call(in.Unique); call.raiseTo > 0 {
		f.conn.raiseBeforeReply(call, op.Ino)
		out.SetEntryTimeout(0)
	}
	return status(err)
}

// Unlink implements fuse.RawFileSystem.
func (f *fileSystem) Unlink(_ <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return f.removeEntry(h, name, &meta.Unlink{Cred: f.cred(h), Parent: f.ino(h.NodeId), Name: name})
}

// Rmdir implements fuse.RawFileSystem.
func (f *fileSystem) Rmdir(_ <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return f.removeEntry(h, name, &meta.Rmdir{Cred: f.cred(h), Parent: f.ino(h.NodeId), Name: name})
}

func (f *fileSystem) removeEntry(h *fuse.InHeader, name string, op meta.Op) fuse.Status {
	r, _, err := do[*meta.AttrResult](f, h, op)
	if err == nil {
		f.conn.nodes.noteRemoved(uint64(r.Attr.Ino), entryKey{h.NodeId, name})
		f.conn.holds.onRemove(entryKey{h.NodeId, name})
	}
	return status(err)
}

// Rename implements fuse.RawFileSystem.
func (f *fileSystem) Rename(_ <-chan struct{}, in *fuse.RenameIn, oldName, newName string) fuse.Status {
	if in.Flags&^(meta.RenameNoReplace|meta.RenameExchange|meta.RenameWhiteout) != 0 {
		return fuse.EINVAL
	}
	if in.Flags&meta.RenameWhiteout != 0 {
		f.conn.noteOverlay()
	}
	f.conn.aliases.onRename(caller(in.Pid))
	other := f.exchangeTarget(in, newName)
	r, _, err := do[*meta.AttrResult](f, &in.InHeader, &meta.Rename{
		Cred:      f.cred(&in.InHeader),
		OldParent: f.ino(in.NodeId), OldName: oldName,
		NewParent: f.ino(in.Newdir), NewName: newName,
		Flags: in.Flags,
	})
	if err == nil {
		f.conn.nodes.setDentry(uint64(r.Attr.Ino), entryKey{in.Newdir, newName})
		if other != 0 {
			f.conn.nodes.setDentry(uint64(other), entryKey{in.NodeId, oldName})
		}
		f.conn.holds.onRename(entryKey{in.NodeId, oldName}, entryKey{in.Newdir, newName},
			in.Flags&meta.RenameExchange != 0)
	}
	return status(err)
}

// Create implements fuse.RawFileSystem. The kernel sends CREATE, which creates
// and opens in one request, after a lookup found no such name. If the file
// exists by now, the kernel treats it as new, and neither checks access nor
// truncates. So without O_EXCL, unless the mode bits alone allow the access,
// the answer is ESTALE. The kernel then looks the name up again and opens the
// file in the normal way.
func (f *fileSystem) Create(_ <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	h := &in.InHeader
	excl := in.Flags&syscall.O_EXCL != 0
	op := &meta.Make{
		Cred: f.creatorCred(h, in.Mode), Parent: f.ino(h.NodeId), Name: name,
		Mode: in.Mode&meta.ModePerm | meta.ModeRegular, Excl: excl,
	}
	r, timeout, err := f.doEntry(h, f.withUmask(op, in.Umask), answerNew, &out.EntryOut)
	if err != nil || !r.Created {
		f.conn.newNames.addCaution(caution{dentry: dentryID(h.NodeId, name)})
	}
	switch w := f.conn.call(h.Unique).walk; {
	case errs.Is(err, errs.Exist) && !excl:
		return fuse.Status(syscall.ESTALE) // a symlink, a directory, ...
	case w != nil && w.skipped && (errs.Is(err, errs.NoSpace) || errs.Is(err, errs.Quota) || errs.Is(err, errs.ReadOnly)):
		return fuse.Status(syscall.ESTALE) // if the file exists, it can still be opened
	case err != nil:
		return status(err)
	}
	ino := r.Attr.Ino
	if !r.Created {
		shown := r.Attr
		shown.UID, shown.GID = f.conn.ids.toMount(&r.Attr)
		// Only OPEN checks ACLs and whether the file is a running program or has shared pages.
		if f.acl && shown.Xattrs || f.locks && shown.Mode&0o111 != 0 || !f.conn.sharer.AdmitOrdinary(f.conn.call(h.Unique), ino) ||
			!mayOpen(&shown, meta.Cred{UID: h.Uid, GID: h.Gid}, in.Flags) {
			f.backend.Forget(ino, 1)
			return fuse.Status(syscall.ESTALE)
		}
		if in.Flags&syscall.O_TRUNC != 0 {
			truncate := &meta.SetAttr{Cred: f.credOn(h, uint64(ino)), Ino: ino, Set: meta.SetSize}
			if op.Cred.UID != 0 {
				truncate.Set |= meta.KillPriv
			}
			a, _, err := do[*meta.AttrResult](f, h, truncate)
			if err != nil {
				f.backend.Forget(ino, 1)
				return status(err)
			}
			f.fillEntry(&out.EntryOut, &a.Attr, timeout)
		}
	}
	f.open(h, ino, in.Flags, &out.OpenOut)
	return fuse.OK
}

// Tmpfile implements fuse.RawFileSystem: open(2) with O_TMPFILE.
func (f *fileSystem) Tmpfile(_ <-chan struct{}, in *fuse.CreateIn, out *fuse.CreateOut) fuse.Status {
	op := &meta.Make{Mode: in.Mode&meta.ModePerm | meta.ModeRegular | meta.MakeUnnamed}
	st := f.makeEntry(&in.InHeader, f.withUmask(op, in.Umask), &out.EntryOut)
	if st.Ok() {
		f.open(&in.InHeader, meta.Ino(out.Ino), in.Flags, &out.OpenOut)
	}
	return st
}

// mayOpen reports whether the mode bits alone allow c to open a file with these
// flags. False means unknown: only the kernel can judge supplementary groups,
// capabilities and ACLs.
func mayOpen(a *meta.Attr, c meta.Cred, flags uint32) bool {
	if c.UID == 0 {
		return true
	}
	want := uint32(0o4)
	switch flags & syscall.O_ACCMODE {
	case syscall.O_WRONLY:
		want = 0o2
	case syscall.O_RDWR:
		want = 0o6
	}
	if flags&syscall.O_TRUNC != 0 {
		want |= 0o2
	}
	return modeAllows(a, c, want)
}

// modeAllows reports whether the mode bits give c the wanted rights, whatever its other groups are.
func modeAllows(a *meta.Attr, c meta.Cred, want uint32) bool {
	switch {
	case c.UID == a.UID:
		return a.Mode>>6&want == want
	case c.GID == a.GID:
		return a.Mode>>3&want == want
	}
	// The caller may be in the file's group through a supplementary group, so
	// grant only what both the group and other bits allow.
	return a.Mode&want == want && a.Mode>>3&want == want
}
