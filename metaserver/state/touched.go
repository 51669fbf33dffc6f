package state

import (
	"cmp"
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// NameKey is a name in a directory, taken or free.
type NameKey struct {
	Dir  meta.Ino
	Name string
}

// Touched is what an operation changes, or decides on, at one state. Each list
// is ascending and without repetition; an inode may be in Dirs and in Inos.
type Touched struct {
	// Names that it looks up, adds or takes away.
	Names []NameKey
	// Dirs are the directories of Names: their names and attributes change if
	// the operation succeeds.
	Dirs []meta.Ino
	// Inos are the other inodes that it changes or decides on: what a name
	// stands for (a victim, what is moved or replaced, directories among them;
	// the file that a Make finds), the target of a Link, SetAttr, Write or
	// change of extended attributes.
	Inos []meta.Ino
	// Left are the roots of the subtrees that a renamed directory leaves or brings a quota
	// into, if sessions are bound to any in the drive.
	Left []meta.Ino
}

// Intent is what somebody is about to do in a drive: an operation, or to make the
// directories of a path.
type Intent struct {
	Drive   meta.DriveID
	Subtree meta.Ino // to which the session is bound; 0 = the whole drive
	Op      meta.Op
	Path    string // without Op
}

// Touches tells what the intent would touch at the state of v. errs.Access or
// errs.Stale: the operation names an inode outside of the session's subtree, or one
// that is not there.
func (x *Intent) Touches(v kv.View) (Touched, error) {
	if x.Subtree == 0 && x.Op != nil {
		return Touches(v, x.Drive, x.Op)
	}
	d, err := LoadDrive(v, x.Drive)
	if err != nil {
		return Touched{}, err
	}
	if x.Op == nil {
		dir, name, err := d.Space().Missing(v, x.Path)
		if err != nil || name == "" {
			return Touched{}, err
		}
		return Touched{Names: []NameKey{{dir, name}}, Dirs: []meta.Ino{dir}}, nil
	}
	if err := d.checkWithin(v, x.Subtree, x.Op); err != nil {
		return Touched{}, err
	}
	return Touches(v, x.Drive, x.Op)
}

// Touches tells what op would touch in drive at the state of v. Inodes named by
// number are listed whether they exist or not. An operation that fails may
// touch less, none touches more; reads and LateAck touch nothing. Ancestors,
// which a rename of a directory looks at, are not listed.
// errs.NotExist: the group has no such drive. errs.Invalid: the operation is unknown.
func Touches(v kv.View, drive meta.DriveID, op meta.Op) (Touched, error) {
	d, err := LoadDrive(v, drive)
	if err != nil {
		return Touched{}, err
	}
	if meta.Describe(op).Access == meta.AccessUnknown {
		return Touched{}, errs.E("session.op", errs.Invalid, fmt.Sprintf("unknown operation %T", op), nil)
	}
	t := DeclaredBy(op)
	for _, n := range t.Names {
		ino, taken, lookupErr := d.Space().NameOf(v, n.Dir, n.Name)
		if lookupErr != nil {
			err = lookupErr
		}
		if taken {
			t.Inos = append(t.Inos, ino)
		}
	}
	if x, ok := op.(*meta.Rename); ok && err == nil {
		t.Left, err = d.left(v, x)
	}
	t.sort()
	return t, err
}

// DeclaredBy returns the part of Touches that is known without the state: it lacks the
// inodes that the names refer to, and Left. Its lists are in the order of the
// operation's description and may contain duplicates.
func DeclaredBy(op meta.Op) Touched {
	if op == nil || op.Kind().IsRead() {
		return Touched{}
	}
	desc := meta.Describe(op)
	t := Touched{Inos: desc.Inodes}
	for _, n := range desc.Names {
		t.Names = append(t.Names, NameKey(n))
		t.Dirs = append(t.Dirs, n.Dir)
	}
	return t
}

func (t *Touched) sort() {
	slices.SortFunc(t.Names, func(a, b NameKey) int {
		return cmp.Or(cmp.Compare(a.Dir, b.Dir), cmp.Compare(a.Name, b.Name))
	})
	t.Names = slices.Compact(t.Names)
	slices.Sort(t.Dirs)
	t.Dirs = slices.Compact(t.Dirs)
	slices.Sort(t.Inos)
	t.Inos = slices.Compact(t.Inos)
}
