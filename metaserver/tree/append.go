package tree

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// onlyAdds refuses, in a space for appending only, an operation that would change
// or remove something that exists. Allowed is what chattr +a allows, and more where
// nothing can be lost by it: a write without O_APPEND that begins at the end or
// behind it, and a truncation to the size or beyond it. The size is that of this
// moment: what others appended since the client looked exists, too.
func (u *unit) onlyAdds(op meta.Op) error {
	if !u.AppendOnly {
		return nil
	}
	switch x := op.(type) {
	case *meta.Make:
		return nil // changes nothing if the name is taken
	case *meta.Link:
		if !x.Replace {
			return u.onlyUnnamed(x.Ino)
		}
	case *meta.SetXattr:
		return u.onlyUnnamed(x.Ino)
	case *meta.RemoveXattr:
		if x.Name == meta.XattrCapabilities && u.Version >= meta.GateAppendDropsCaps { // appended code must not get them
			return nil
		}
		return u.onlyUnnamed(x.Ino)
	case *meta.Write:
		if x.Append {
			return nil
		}
		from := uint64(meta.MaxSize)
		for i := range x.Extents {
			from = min(from, x.Extents[i].Off)
		}
		return u.behind(x.Ino, from)
	case *meta.Fallocate:
		if !x.Punch {
			return nil
		}
		return u.behind(x.Ino, x.Off)
	case *meta.Clone:
		return u.behind(x.Ino, x.Off)
	case *meta.SetAttr:
		switch x.Set &^ (meta.SetAtimeNow | meta.SetMtimeNow) {
		case 0:
			return nil
		case meta.SetSize, meta.SetSize | meta.KillPriv:
			return u.behind(x.Ino, x.Size)
		}
	}
	return errAppendOnly
}

// onlyUnnamed checks that a file has never had a name.
func (u *unit) onlyUnnamed(ino meta.Ino) error {
	_, ok, err := u.neverNamed(ino)
	if err == nil && !ok {
		return errAppendOnly
	}
	return err
}

// behind checks that an offset lies at or behind the end of a file.
func (u *unit) behind(ino meta.Ino, off uint64) error {
	n, err := u.load(ino)
	if err == nil && off < n.Size {
		err = errAppendOnly
	}
	return err
}

var errAppendOnly = errs.E("tree.append", errs.Permission, "this mount only makes new files and adds to the end of files", nil).
	WithHint("use a mount with a token for reading and writing")
