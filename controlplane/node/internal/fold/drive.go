//go:build linux

package fold

import (
	"context"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// hold returns an inode that has a name, and has t hold it. It fails with errs.Stale if there is none.
func hold(ctx context.Context, t *pathfs.Tree, ino meta.Ino) (meta.Attr, error) {
	found, err := pathfs.Call[*meta.EntryResult](ctx, t.Scope, &meta.FindInode{Ino: ino})
	if err != nil {
		return meta.Attr{}, err
	}
	return found.Attr, nil
}

// isInherited reports whether an inode of the stage comes from the base. A fork gives no new file a number that the base has.
func isInherited(ctx context.Context, base *pathfs.Tree, ino meta.Ino) (bool, error) {
	held := base.Sub()
	defer held.Release()
	_, err := hold(ctx, held, ino)
	if errs.Is(err, errs.Stale) {
		return false, nil
	}
	return true, err
}

// listNames returns the entries of a directory by name, with only their numbers and types.
func listNames(ctx context.Context, t *pathfs.Tree, dir meta.Ino) (map[string]meta.Attr, error) {
	names := map[string]meta.Attr{}
	for e, err := range t.Names(ctx, dir) {
		if err != nil {
			return nil, err
		}
		names[e.Name] = e.Attr
	}
	return names, nil
}

func place(dir meta.Ino, name string) pathfs.Place {
	return pathfs.Place{Dir: meta.Attr{Ino: dir}, Name: name}
}

// create makes the inode of a file in the stage, without its bytes, and has t hold it.
func create(ctx context.Context, t *pathfs.Tree, dir meta.Ino, e entry) (meta.Attr, error) {
	made, err := pathfs.Call[*meta.EntryResult](ctx, t.Scope, &meta.Make{
		Cred: meta.Cred{UID: e.uid, GID: e.gid}, Parent: dir, Name: e.name, Mode: e.mode, Rdev: e.device, Target: e.target, Excl: true,
	})
	if err != nil {
		return meta.Attr{}, err
	}
	e.ino = made.Attr.Ino
	return made.Attr, nil
}
