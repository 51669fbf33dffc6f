package drivemcp

import (
	"fmt"

	"agentdrive/fuseclient/pathfs"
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
	if err == nil {
		err = f.CheckType(f.ctx, name, dir, meta.ModeDir)
	}
	if err != nil {
		return listing{}, err
	}
	out := listing{Entries: []entry{}}
	var room budget
	for e, err := range f.Sorted(f.ctx, dir.Ino, meta.ByName, in.After, maxEntries+1) {
		if err != nil {
			return listing{}, err
		}
		if n := len(out.Entries); n == maxEntries || !room.take(len(e.Name)) {
			out.Truncated = fmt.Sprintf("there are more entries; continue with after %q", out.Entries[n-1].Name)
			break
		}
		out.Entries = append(out.Entries, entry{e.Name, pathfs.TypeName(e.Attr.Mode), e.Attr.Size})
	}
	return out, nil
}
