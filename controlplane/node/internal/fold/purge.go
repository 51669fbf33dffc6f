//go:build linux

package fold

import (
	"context"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/metaserver/meta"
)

// purger removes parked names.
type purger struct {
	base, stage *pathfs.Tree
	// keepsInherited spares the last name of each inherited inode, because the scan was not complete.
	keepsInherited bool
	// damaged has the inodes that were deleted or have lost entries, so their stamps no longer hold.
	damaged map[meta.Ino]bool
}

func (p *purger) purge(ctx context.Context, parked []*parkedName) error {
	p.damaged = map[meta.Ino]bool{}
	for _, n := range parked {
		removed, err := p.remove(ctx, n.dir.ino, n.name)
		if err != nil {
			return err
		}
		n.dir.unsettled = n.dir.unsettled || !removed
	}
	return nil
}

// remove removes a name with all below it, or as much of that as it may.
func (p *purger) remove(ctx context.Context, dir meta.Ino, name string) (removed bool, _ error) {
	held := p.stage.Sub()
	defer held.Release()
	attr, err := held.Lookup(ctx, dir, name)
	if err != nil {
		return false, err
	}
	if attr.IsDir() || attr.Nlink == 1 {
		if p.keepsInherited {
			if inherited, err := isInherited(ctx, p.base, attr.Ino); err != nil || inherited {
				return false, err
			}
		}
		p.damaged[attr.Ino] = true
	}
	if !attr.IsDir() {
		return true, held.Do(ctx, &meta.Unlink{Parent: dir, Name: name})
	}
	children, err := listNames(ctx, held, attr.Ino)
	if err != nil {
		return false, err
	}
	isEmpty := true
	for name := range children {
		if removed, err = p.remove(ctx, attr.Ino, name); err != nil {
			return false, err
		}
		isEmpty = isEmpty && removed
	}
	if !isEmpty {
		return false, nil
	}
	return true, held.Do(ctx, &meta.Rmdir{Parent: dir, Name: name})
}
