package drivemcp

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	"agentdrive/metaserver/meta"
)

const maxEntries = 500 // of one answer

type listArgs struct {
	Path  string `json:"path,omitempty" jsonschema:"The default is /"`
	After string `json:"after,omitempty" jsonschema:"List only the names after this one"`
	inFork
}

type entry struct {
	Name string `json:"name"`
	Type string `json:"type" jsonschema:"file, directory, symlink or special"`
	Size uint64 `json:"size" jsonschema:"Bytes, or the entries of a directory"`
}

type listing struct {
	Entries   []entry `json:"entries"`
	Truncated string  `json:"truncated,omitempty"`
}

func (f *files) list(in listArgs) (listing, error) {
	name, dir, err := f.lookup(in.Path)
	if err != nil {
		return listing{}, err
	} else if !dir.IsDir() {
		return listing{}, f.wrongType(name, dir, "directory")
	}
	page, err := sortedPage(f.Entries(f.ctx, dir.Ino), in.After, maxEntries+1)
	out := listing{Entries: []entry{}}
	var room budget
	for i, e := range page {
		if i == maxEntries || !room.take(len(e.Name)) {
			out.Truncated = fmt.Sprintf("there are more entries; continue with after %q", page[i-1].Name)
			break
		}
		out.Entries = append(out.Entries, entry{e.Name, typeOf(e.Attr.Mode), e.Attr.Size})
	}
	return out, err
}

// sortedPage returns the first n entries after a name. The servers list in hash order, and its
// memory does not grow with the directory.
func sortedPage(all iter.Seq2[meta.DirEntry, error], after string, n int) (page []meta.DirEntry, _ error) {
	trim := func() {
		slices.SortFunc(page, func(a, b meta.DirEntry) int { return strings.Compare(a.Name, b.Name) })
		page = page[:min(len(page), n)]
	}
	for e, err := range all {
		if err != nil {
			return nil, err
		}
		if e.Name > after {
			page = append(page, e)
		}
		if len(page) == 2*n {
			trim()
		}
	}
	trim()
	return page, nil
}
