package tree

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// A directory quota limits the inodes below a directory. Inodes carry no mark of it: their
// parents say which quotas they count for. DESIGN.md has the rules.

// dirQuota is the record of a directory's quota.
type dirQuota struct {
	Max meta.Room // 0 = no limit
	// Used wraps below zero while it is Uncounted.
	Used meta.Room
	// Uncounted is the Raft index at which the quota began, while Used is only the change since.
	Uncounted uint64
	// Nested: there may be other quotas below it.
	Nested bool
}

// Wire codes the fields in order.
func (x *dirQuota) Wire(c *wire.Coder) {
	x.Max.Wire(c)
	x.Used.Wire(c)
	c.U64(&x.Uncounted)
	c.Bool(&x.Nested)
}

// use is a lower bound while the quota is Uncounted.
func (x *dirQuota) use() meta.Room {
	return meta.Room{Bytes: uint64(max(0, int64(x.Used.Bytes))), Files: uint64(max(0, int64(x.Used.Files)))}
}

// free returns what the tree may still take besides reserved.
func (x *dirQuota) free(reserved meta.Room) meta.Room {
	left := func(limit, taken uint64) uint64 {
		if limit == 0 {
			return math.MaxUint64
		}
		return limit - min(limit, taken)
	}
	taken := plus(x.use(), reserved)
	return meta.Room{Bytes: left(x.Max.Bytes, taken.Bytes), Files: left(x.Max.Files, taken.Files)}
}

// fits reports whether a change, which wraps if it is negative, leaves reserved free.
func (x *dirQuota) fits(change, reserved meta.Room) bool {
	free := x.free(reserved)
	return (int64(change.Bytes) <= 0 || change.Bytes <= free.Bytes) && (int64(change.Files) <= 0 || change.Files <= free.Files)
}

func plus(a, b meta.Room) meta.Room {
	return meta.Room{Bytes: a.Bytes + b.Bytes, Files: a.Files + b.Files}
}
func minus(a, b meta.Room) meta.Room {
	return meta.Room{Bytes: a.Bytes - b.Bytes, Files: a.Files - b.Files}
}
func least(a, b meta.Room) meta.Room {
	return meta.Room{Bytes: min(a.Bytes, b.Bytes), Files: min(a.Files, b.Files)}
}

func (s Space) quotaKeys() []byte { return append(s.counterKey(), 'q') }

func (s Space) quotaKey(dir meta.Ino) []byte {
	return binary.BigEndian.AppendUint64(s.quotaKeys(), uint64(dir))
}

func dirOfQuotaKey(k []byte) meta.Ino { return meta.Ino(binary.BigEndian.Uint64(k[len(k)-8:])) }

func (s Space) eachQuota(v kv.View, fn func(dir meta.Ino, q *dirQuota) error) error {
	return scanPrefix(v, s.quotaKeys(), func(k, val []byte) error {
		var q dirQuota
		if err := decode(k, val, &q); err != nil {
			return err
		}
		return fn(dirOfQuotaKey(k), &q)
	})
}

// QuotaDir finds the directory of a path, for SetDirQuota.
func (s Space) QuotaDir(v kv.View, path string) (meta.Ino, error) {
	dir, err := s.ResolvePath(v, path)
	switch {
	case errs.Is(err, errs.NotExist):
		err = errs.E("", errs.NotExist, fmt.Sprintf("the drive has no directory %q", path), nil).
			WithHint("create it first, and give its path from the root of the drive")
	case errs.Is(err, errs.NotDir) || err == nil && !dir.IsDir():
		err = errs.E("", errs.NotDir, fmt.Sprintf("%q is not a directory", path), nil).WithHint("name a directory, without symbolic links")
	case err == nil && dir.Ino == meta.RootIno:
		err = errs.E("", errs.Invalid, "the root has the quota of the drive", nil).WithHint("leave out the path")
	}
	return dir.Ino, err
}

// SetDirQuota lets change edit the limits of a directory. A new quota needs
// CountDirQuota. first: the drive had no other.
func (s Space) SetDirQuota(tx kv.Tx, st Stamp, dir meta.Ino, change func(limits *meta.Room)) (first bool, err error) {
	u := s.newUnit(tx, st)
	var q dirQuota
	exists, err := get(u.tx, s.quotaKey(dir), &q)
	if err := cmp.Or(err, u.loadCounters()); err != nil {
		return false, err
	}
	change(&q.Max)
	switch {
	case q.Max == meta.Room{}:
		err = u.endQuota(dir)
	case exists:
		u.set(s.quotaKey(dir), encode(&q))
	default:
		first = u.count.DirQuotas == 0
		err = u.beginQuota(dir, q)
	}
	if err != nil {
		return false, err
	}
	return first, u.commit()
}

func (u *unit) beginQuota(dir meta.Ino, q dirQuota) error {
	if u.count.DirQuotas >= meta.MaxDirQuotas {
		return errs.E("", errs.TooBig, fmt.Sprintf("the drive has %d directory quotas, which is the limit", u.count.DirQuotas), nil).
			WithHint("remove one, or use another drive")
	}
	f := u.quotaFinder(u.tx)
	outer := f.at(dir)
	q.Uncounted, q.Nested = u.st.Index, len(f.below(dir)) > 0
	u.set(u.quotaKey(dir), encode(&q))
	u.count.DirQuotas++
	u.dirty = true
	for _, above := range outer {
		f.fail(u.addToQuota(above, dirQuota{Nested: true}))
	}
	return f.err
}

func (u *unit) endQuota(dir meta.Ino) error {
	_, exists, err := u.tx.Get(u.quotaKey(dir))
	if exists {
		u.del(u.quotaKey(dir))
		u.count.DirQuotas--
		u.dirty = true
	}
	return err
}

// addToQuota adds Used and Nested to a record. A unit may do so once for each.
func (u *unit) addToQuota(dir meta.Ino, change dirQuota) error {
	var q dirQuota
	exists, err := get(u.tx, u.quotaKey(dir), &q)
	if exists && err == nil {
		q.Used, q.Nested = plus(q.Used, change.Used), q.Nested || change.Nested
		u.set(u.quotaKey(dir), encode(&q))
	}
	return err
}

// ContainsQuota reports whether a name is that of a directory with a quota at or below it.
func (s Space) ContainsQuota(v kv.View, parent meta.Ino, name string) (bool, error) {
	dir, found, err := s.NameOf(v, parent, name)
	f := s.quotaFinder(s.view(v))
	found = found && (f.has(dir) || len(f.below(dir)) > 0)
	return found, cmp.Or(err, f.err)
}

// DirQuota describes the quota of a directory. It has no limits if there is none.
func (s Space) DirQuota(v kv.View, dir meta.Ino) (meta.DirQuota, error) {
	v = s.view(v)
	var q dirQuota
	_, getErr := get(v, s.quotaKey(dir), &q)
	path, err := s.directoryPath(v, dir)
	return meta.DirQuota{
		Path: path, Bytes: q.use().Bytes, Files: q.use().Files, MaxBytes: q.Max.Bytes, MaxFiles: q.Max.Files, Counting: q.Uncounted != 0,
	}, cmp.Or(getErr, err)
}

// HasDirQuota reports whether dir has a quota of its own.
func (s Space) HasDirQuota(v kv.View, dir meta.Ino) (bool, error) {
	return get(s.view(v), s.quotaKey(dir), new(dirQuota))
}

// DirQuotas lists the drive's directory quotas by path.
func (s Space) DirQuotas(v kv.View) (list []meta.DirQuota, err error) {
	v = s.view(v)
	err = s.eachQuota(v, func(dir meta.Ino, _ *dirQuota) error {
		q, err := s.DirQuota(v, dir)
		list = append(list, q)
		return err
	})
	slices.SortFunc(list, func(a, b meta.DirQuota) int { return cmp.Compare(a.Path, b.Path) })
	return list, err
}

// NarrowStatFS turns the figures of the drive into those for a mount of dir: the use of the
// nearest quota, and the least free space that any quota leaves.
func (s Space) NarrowStatFS(v kv.View, dir meta.Ino, fs *meta.StatFSResult) error {
	f := s.quotaFinder(s.view(v))
	narrow := func(use, limit *uint64, innerUse, innerLimit uint64) {
		if *limit != 0 {
			outer := max(1, innerUse+(*limit-min(*limit, *use)))
			innerLimit = min(cmp.Or(innerLimit, outer), outer)
		}
		*use, *limit = innerUse, innerLimit
	}
	for _, dir := range f.at(dir) {
		q := f.record(dir)
		narrow(&fs.Bytes, &fs.MaxBytes, q.use().Bytes, q.Max.Bytes)
		narrow(&fs.Files, &fs.MaxFiles, q.use().Files, q.Max.Files)
	}
	return f.err
}
