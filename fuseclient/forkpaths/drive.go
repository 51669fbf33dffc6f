package forkpaths

import (
	"context"
	"io"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/metaserver/meta"
)

const (
	maxText  = 16 << 10
	maxNames = 1000 // that one listing reads
)

// InDrive returns the files of a session. They seem to be missing once ctx has ended.
func InDrive(ctx context.Context, tree *pathfs.Tree) Files { return drive{ctx, tree} }

type drive struct {
	ctx  context.Context
	tree *pathfs.Tree
}

func (d drive) Directories(dir string, limit int) (names []string) {
	attr, err := d.tree.Resolve(d.ctx, dir)
	if err != nil || !attr.IsDir() {
		return nil
	}
	read := 0
	for e, err := range d.tree.Names(d.ctx, attr.Ino) {
		if read++; err != nil || len(names) == limit || read > maxNames {
			break
		} else if e.Attr.IsDir() {
			names = append(names, e.Name)
		}
	}
	return names
}

func (d drive) Text(name string) string {
	attr, err := d.tree.Resolve(d.ctx, name)
	if err != nil || attr.Mode&meta.ModeType != meta.ModeRegular {
		return ""
	}
	r := pathfs.NewReader(d.ctx, d.tree.Open(attr.Ino), 0, min(attr.Size, maxText))
	defer r.Close()
	text, err := io.ReadAll(r)
	if err != nil {
		return ""
	}
	return string(text)
}
