package mirror

import (
	"fmt"
	"iter"
	"strings"
	"unicode/utf8"

	"agentdrive/internal/bucket"
	"agentdrive/metaserver/meta"
)

// entry is a file or directory that a bucket's listing asks for.
type entry struct {
	sortKey string       // the path, followed by a slash for a directory
	object  *meta.Object // nil for a directory
}

// entriesOf turns the objects below prefix into files, each preceded by its directories. The entries are in the order of
// their sort keys, like the objects. For example, "a.txt" and "a/b/c" become "a.txt", "a/", "a/b/" and "a/b/c".
func entriesOf(objects iter.Seq2[bucket.Listed, error], prefix string, leaveOut func(key, reason string)) iter.Seq2[entry, error] {
	return func(yield func(entry, error) bool) {
		previous := ""
		for object, err := range objects {
			if err != nil {
				yield(entry{}, err)
				return
			}
			path := object.Key[len(prefix):]
			isMarker := path == "" || strings.HasSuffix(path, "/")
			if reason := obstacle(object, path, isMarker); reason != "" {
				leaveOut(object.Key, reason)
				continue
			}
			for i := range len(path) {
				if dir := path[:i+1]; path[i] == '/' && !strings.HasPrefix(previous, dir) && !yield(entry{sortKey: dir}, nil) {
					return
				}
			}
			previous = path
			file := &meta.Object{Key: object.Key, Version: object.Version, ETag: object.ETag, Size: object.Size, Modified: object.Modified.UnixNano()}
			if !isMarker && !yield(entry{path, file}, nil) {
				return
			}
		}
	}
}

// obstacle says why an object cannot be in a drive, or returns "". A folder marker is an object whose key ends with a slash.
func obstacle(object bucket.Listed, path string, isMarker bool) string {
	switch {
	case isMarker && object.Size > 0:
		return "the key ends with a slash, but the object has data"
	case path == "":
		return ""
	case !utf8.ValidString(path) || strings.ContainsRune(path, 0):
		return "the key has a NUL byte or is not UTF-8"
	case object.Archived && object.Size > 0:
		return "the object is archived; restore it, and run `agentdrive drive refresh`"
	}
	for name := range strings.SplitSeq(strings.TrimSuffix(path, "/"), "/") {
		switch {
		case name == "":
			return "the key starts with a slash, or has two slashes in a row"
		case name == "." || name == "..":
			return fmt.Sprintf("%q cannot be the name of a file or directory", name)
		case len(name) > meta.MaxName:
			return fmt.Sprintf("a name in the key is longer than %d bytes", meta.MaxName)
		}
	}
	return ""
}
