package rules

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// CheckRename validates the flags and the new name of a Rename.
func CheckRename(x *meta.Rename) error {
	if x.Flags&^(meta.RenameNoReplace|meta.RenameExchange) != 0 || x.Flags == meta.RenameNoReplace|meta.RenameExchange {
		return fail("rules.rename", errs.Invalid, "flags %#x", x.Flags)
	}
	return CheckName(x.NewName)
}

// CheckNew checks the new name of a Rename, in directory to, against its flags. taken says
// whether that name exists.
func CheckNew(x *meta.Rename, to *meta.Attr, taken bool) error {
	switch {
	case taken && x.Flags&meta.RenameNoReplace != 0:
		return fail("rules.rename", errs.Exist, "%q exists", x.NewName)
	case taken:
		return nil
	case x.Flags&meta.RenameExchange != 0:
		return fail("rules.rename", errs.NotExist, "no %q in directory %d", x.NewName, x.NewParent)
	}
	return CheckLive(to)
}

// Move is a Rename with the attributes of all inodes involved. The caller must have ruled
// out directory loops, which cannot occur within one directory: errs.Invalid if the moved
// directory, or with RenameExchange the other one, would become its own descendant, and
// errs.NotEmpty if the replaced directory is an ancestor of From.
type Move struct {
	Op       *meta.Rename
	From, To *meta.Attr // the directories; one pointer if they are the same
	Moved    *meta.Attr // the inode that has the old name
	Over     *meta.Attr // the inode that has the new name, or nil
}

// Nothing reports whether both names refer to the same inode. Such a rename succeeds and
// changes nothing.
func (m *Move) Nothing() bool { return m.Over != nil && m.Over.Ino == m.Moved.Ino }

// Check checks that both names may be removed. It must not be called if Nothing is true.
func (m *Move) Check() error {
	if err := checkSticky(m.Op.Cred, m.From, m.Moved); err != nil {
		return err
	}
	if m.Over == nil {
		return nil
	}
	if err := checkSticky(m.Op.Cred, m.To, m.Over); err != nil {
		return err
	}
	if m.isExchange() {
		return nil
	}
	switch {
	case m.Moved.IsDir() && !m.Over.IsDir():
		return fail("rules.rename", errs.NotDir, "%q is not a directory", m.Op.NewName)
	case !m.Moved.IsDir() && m.Over.IsDir():
		return fail("rules.rename", errs.IsDir, "%q is a directory", m.Op.NewName)
	case m.Over.IsDir() && m.Over.Size != 0:
		return fail("rules.rename", errs.NotEmpty, "%q holds %d entries", m.Op.NewName, m.Over.Size)
	}
	return nil
}

func (m *Move) isExchange() bool { return m.Op.Flags&meta.RenameExchange != 0 }

// Renamed updates the attributes after a rename. A replaced inode loses a name; if that
// was its last, its Nlink becomes 0.
func (s Stamp) Renamed(m *Move) {
	if m.isExchange() {
		s.moveEntry(m.Over, m.To, m.From)
	} else {
		if m.Over != nil {
			s.removeEntry(m.To, m.Over)
		}
		m.From.Size--
		m.To.Size++
	}
	s.moveEntry(m.Moved, m.From, m.To)
	s.Modify(m.From)
	if m.To != m.From {
		s.Modify(m.To)
	}
}

// moveEntry updates the ctime of n, and the link counts of the directories, for a moved
// entry.
func (s Stamp) moveEntry(n, from, to *meta.Attr) {
	s.Touch(n)
	if n.IsDir() {
		from.Nlink--
		to.Nlink++
	}
}
