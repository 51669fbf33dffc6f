package mirror

import (
	"iter"
	"strings"

	"agentdrive/internal/bucket"
	"agentdrive/metaserver/meta"
)

// Counts describes the files of a listing, and how they differ from a drive's. Directories are not counted.
type Counts struct {
	Files    uint64 `json:"files"`
	Bytes    uint64 `json:"bytes"`
	Added    uint64 `json:"added"`
	Modified uint64 `json:"modified"`
	Removed  uint64 `json:"removed"`
}

// comparison finds the changes that make a drive match a bucket, in one pass over the sorted listings of both.
type comparison struct {
	Counts
	change   func(meta.ObjectChange) error
	leaveOut func(key, reason string)
	// waiting has the paths that depend on later keys, innermost last. A directory is removed after its entries, and
	// the file "a" waits until the listings are past "a/": the bucket may have that directory too, or the drive may still have it.
	// Each waiting path is a prefix of the current key, so their number does not grow with the bucket.
	waiting []pair
}

// pair is what the two listings have at a sort key.
type pair struct {
	sortKey  string
	inBucket *entry
	inDrive  *meta.ObjectFile
}

func (p pair) isDir() bool  { return strings.HasSuffix(p.sortKey, "/") }
func (p pair) path() string { return strings.TrimSuffix(p.sortKey, "/") }

// waitsFor reports whether the listings, which have reached sortKey, are not yet past the directory of p's name.
func (p pair) waitsFor(sortKey string) bool {
	dir := p.path() + "/"
	return sortKey < dir || strings.HasPrefix(sortKey, dir)
}

// run stops at the first error of either listing, so that an incomplete listing removes nothing that it has not reached.
func (c *comparison) run(entries iter.Seq2[entry, error], files iter.Seq2[meta.ObjectFile, error]) error {
	nextFile, stop := iter.Pull2(files)
	defer stop()
	file, fileErr, hasFile := nextFile()
	fileKey := func() string { return meta.SortKey(string(file.Path), file.Mode) }
	takeFile := func() *meta.ObjectFile {
		taken := file
		file, fileErr, hasFile = nextFile()
		return &taken
	}
	// visitFilesBefore visits what only the drive has. A nil entry is the end of the bucket.
	visitFilesBefore := func(e *entry) error {
		for fileErr == nil && hasFile && (e == nil || fileKey() < e.sortKey) {
			sortKey := fileKey()
			if err := c.visit(pair{sortKey: sortKey, inDrive: takeFile()}); err != nil {
				return err
			}
		}
		return fileErr
	}
	for e, err := range entries {
		if err != nil {
			return err
		}
		if err := visitFilesBefore(&e); err != nil {
			return err
		}
		p := pair{sortKey: e.sortKey, inBucket: &e}
		if hasFile && fileKey() == e.sortKey {
			p.inDrive = takeFile()
		}
		if err := c.visit(p); err != nil {
			return err
		}
	}
	if err := visitFilesBefore(nil); err != nil {
		return err
	}
	return c.settleWhile(func(pair) bool { return true })
}

func (c *comparison) visit(p pair) error {
	if err := c.settleWhile(func(w pair) bool { return !w.waitsFor(p.sortKey) }); err != nil {
		return err
	}
	if !p.isDir() || p.inBucket == nil {
		c.waiting = append(c.waiting, p)
		return nil
	}
	if last := len(c.waiting) - 1; last >= 0 && c.waiting[last].sortKey == p.path() {
		c.giveWayToDirectory(c.waiting[last])
		c.waiting = c.waiting[:last]
	}
	if p.inDrive != nil {
		return nil
	}
	return c.change(meta.ObjectChange{Path: p.path(), Dir: true})
}

// giveWayToDirectory drops a file whose name is a directory in the bucket. An empty object of that name is a folder marker, as Hadoop writes them.
func (c *comparison) giveWayToDirectory(file pair) {
	if file.inBucket != nil && file.inBucket.object.Size > 0 {
		c.leaveOut(file.inBucket.object.Key, "other keys make this name a directory")
	}
	if file.inDrive != nil {
		c.Removed++ // the directory replaces it
	}
}

func (c *comparison) settleWhile(isDue func(pair) bool) error {
	for last := len(c.waiting) - 1; last >= 0 && isDue(c.waiting[last]); last-- {
		p := c.waiting[last]
		c.waiting = c.waiting[:last]
		if err := c.settle(p); err != nil {
			return err
		}
	}
	return nil
}

// settle handles a file, or a directory that only the drive has.
func (c *comparison) settle(p pair) error {
	if p.inBucket == nil {
		if !p.isDir() {
			c.Removed++
		}
		return c.change(meta.ObjectChange{Path: p.path()})
	}
	object := p.inBucket.object
	c.Files++
	c.Bytes += object.Size
	switch {
	case p.inDrive == nil:
		c.Added++
	case hasObject(p.inDrive, object):
		return nil
	default:
		c.Modified++
	}
	return c.change(meta.ObjectChange{Path: p.path(), Object: object})
}

func hasObject(file *meta.ObjectFile, object *meta.Object) bool {
	old := file.Object
	if old == nil {
		return file.Size == 0 && object.Size == 0
	}
	// A file without a version gets the null version once the bucket keeps versions, and then survives its object's replacement.
	sameVersion := old.Version == object.Version || old.Version == bucket.NullVersion && object.Version == ""
	return old.Key == object.Key && old.ETag == object.ETag && old.Size == object.Size && sameVersion
}
