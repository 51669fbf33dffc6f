package history

import (
	"maps"
	"slices"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Contents and attributes belong to an inode, but records have paths. From meta.ClusterV6, a change of a file with
// hard links has a record under each name. Older logs have it under any one name, even one that exists at no checkpoint.
// So a step also tells the planner which inodes it has written.

// addUnderOtherNames repeats the record of a change that has been added.
func (r *Recorder) addUnderOtherNames(author string, c tree.NameChange) error {
	recorded := c.Path
	paths, err := r.paths.PathsOf(c.Ino)
	for i := 0; i < len(paths) && err == nil; i++ {
		if c.Path = paths[i]; c.Path != recorded {
			err = r.add(author, "", &c, 0)
		}
	}
	return err
}

// writesInode reports whether the record is a change of a file's contents or attributes, made by a mount.
func (r *record) writesInode() bool {
	return (r.Op == meta.Written || r.Op == meta.AttrsSet) && !r.Dir && r.Via == ""
}

// addsName reports whether the record may be a new hard link. Later writes may have joined such a record.
func (r *record) addsName() bool {
	return (r.Op == meta.Created || r.isSave()) && !r.Dir && r.Via == ""
}

// allRecordsOf returns the records of an interval, of all authors and paths.
func (q *query) allRecordsOf(interval uint64) ([]*record, error) {
	return (&query{Timeline: q.Timeline, v: q.v}).recordsOf(interval)
}

// writtenInodes returns the files that the selected records of an interval may have written.
// For example, B writes /a, and A then links /b to /a. The record of /b is not the reason why that file differs afterwards.
func (q *query) writtenInodes(interval uint64, selected []*record) ([]meta.Ino, error) {
	var written []meta.Ino
	named := map[meta.Ino]bool{}
	for _, r := range selected {
		if r.writesInode() {
			written = append(written, r.Ino)
		} else if r.addsName() {
			named[r.Ino] = true
		}
	}
	if len(named) > 0 {
		all, err := q.allRecordsOf(interval)
		if err != nil {
			return nil, err
		}
		for _, r := range all {
			if r.writesInode() {
				delete(named, r.Ino)
			}
		}
	}
	written = slices.AppendSeq(written, maps.Keys(named))
	slices.Sort(written)
	return slices.Compact(written), nil
}

// includeOtherNames widens the span of a record to the records of the same write under the file's other names.
func (q *query) includeOtherNames(s *entrySpan, r *record) error {
	all, err := q.allRecordsOf(r.Interval)
	for _, other := range all {
		if other.Ino == r.Ino && other.Time == r.Time && (r.writesInode() || other.writesInode()) && other.Op != meta.Renamed {
			s.oldest.position, s.newest.position = min(s.oldest.position, other.position), max(s.newest.position, other.position)
		}
	}
	return err
}

// dividedFile is dividedPath for the writes to one file under different names.
func (q *query) dividedFile(records []*record) (path string, found bool) {
	inBounds := map[meta.Ino]bool{}
	for _, r := range records {
		if !r.writesInode() {
			continue
		}
		if previous, seen := inBounds[r.Ino]; seen && previous != q.isInBounds(r) {
			return r.path(), true
		}
		inBounds[r.Ino] = q.isInBounds(r)
	}
	return "", false
}
