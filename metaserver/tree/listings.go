package tree

import (
	"cmp"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// A plan asks for many names in each directory that it visits, and most of them do not exist, such as the
// journal of each file that could be a database. So a version reads a small directory once, and answers from memory.

const (
	lookupsBeforeListing = 4
	// smallDirectory bounds the stored records that a listing for lookups may pass, and the entries that a lookup compares.
	smallDirectory = 128
)

// listing is what a version remembers of a directory.
type listing struct {
	entries  []listedEntry // in the order of their keys
	complete bool
	lookups  int
}

type listedEntry struct {
	name string
	ino  meta.Ino
}

func (s *version) listingOf(dir meta.Ino) *listing {
	l := s.listings[dir]
	if l == nil {
		l = new(listing)
		if s.listings != nil {
			s.listings[dir] = l
		}
	}
	return l
}

// list completes l. If onlySmall is set, it leaves l incomplete for a large directory.
func (s *version) list(dir meta.Ino, l *listing, onlySmall bool) (err error) {
	var entries []listedEntry
	var e entry
	var failed error
	add := func(k, val []byte) bool {
		failed = decode(k, val, &e)
		entries = append(entries, listedEntry{entryName(k), e.Ino})
		return failed == nil
	}
	prefix, complete := key(prefixEntry, uint64(s.Layer), uint64(dir)), false
	if !onlySmall {
		complete, err = true, s.v.Scan(prefix, kv.PrefixEnd(prefix), add)
	} else if v := layered(s.v); v != nil {
		complete, err = v.ScanWithin(prefix, kv.PrefixEnd(prefix), smallDirectory, add)
	}
	if err = cmp.Or(err, failed); err == nil && complete {
		l.entries, l.complete = entries, true
	}
	return err
}

func (s *version) Lookup(dir meta.Ino, name string) (meta.Ino, error) {
	l := s.listingOf(dir)
	if l.lookups++; l.lookups == lookupsBeforeListing && !l.complete {
		if err := s.list(dir, l, true); err != nil {
			return 0, err
		}
	}
	if !l.complete || len(l.entries) > smallDirectory {
		e, _, err := s.entry(s.v, dir, name)
		return e.Ino, err
	}
	for _, e := range l.entries {
		if e.name == name {
			return e.ino, nil
		}
	}
	return 0, nil
}

func (s *version) EachEntry(dir meta.Ino, fn func(name string, ino meta.Ino) error) (err error) {
	l := s.listingOf(dir)
	if !l.complete {
		err = s.list(dir, l, false)
	}
	for i := 0; i < len(l.entries) && err == nil; i++ {
		err = fn(l.entries[i].name, l.entries[i].ino)
	}
	return err
}
