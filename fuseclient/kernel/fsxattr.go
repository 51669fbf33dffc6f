//go:build linux

package kernel

import (
	"slices"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/metaserver/meta"
)

// GetXAttr implements fuse.RawFileSystem. An empty dest asks for the size.
func (f *fileSystem) GetXAttr(_ <-chan struct{}, h *fuse.InHeader, name string, dest []byte) (uint32, fuse.Status) {
	if f.hidesXattr(name) {
		return 0, fuse.ENOTSUP
	}
	r, _, err := do[*meta.BytesResult](f, h, &meta.GetXattr{Ino: f.ino(h.NodeId), Name: name})
	if err != nil {
		return 0, status(err)
	}
	return copyXattr(dest, r.Data)
}

// ListXAttr implements fuse.RawFileSystem.
func (f *fileSystem) ListXAttr(_ <-chan struct{}, h *fuse.InHeader, dest []byte) (uint32, fuse.Status) {
	r, _, err := do[*meta.NamesResult](f, h, &meta.ListXattr{Ino: f.ino(h.NodeId)})
	if err != nil {
		return 0, status(err)
	}
	var list []byte
	for _, n := range r.Names {
		if !f.hidesXattr(n) {
			list = append(append(list, n...), 0)
		}
	}
	return copyXattr(dest, list)
}

// copyXattr copies data into dest, or only returns its size if dest is empty or
// too short.
func copyXattr(dest, data []byte) (uint32, fuse.Status) {
	switch {
	case len(dest) == 0:
	case len(dest) < len(data):
		return uint32(len(data)), fuse.ERANGE
	default:
		copy(dest, data)
	}
	return uint32(len(data)), fuse.OK
}

// SetXAttr implements fuse.RawFileSystem. The value is copied, because the
// request buffer is reused.
func (f *fileSystem) SetXAttr(_ <-chan struct{}, in *fuse.SetXAttrIn, name string, data []byte) fuse.Status {
	if f.hidesXattr(name) {
		return fuse.ENOTSUP
	}
	if len(data) < int(in.Size) {
		return fuse.EINVAL
	}
	_, _, err := do[*meta.EmptyResult](f, &in.InHeader, &meta.SetXattr{
		Cred: f.credOn(&in.InHeader, in.NodeId), Ino: f.ino(in.NodeId), Name: name,
		Value: slices.Clone(data[:in.Size]), Flags: in.Flags,
	})
	f.conn.nodes.update(in.NodeId, func(n *node) { n.noCapabilitiesAt = 0 })
	return status(err)
}

// RemoveXAttr implements fuse.RawFileSystem.
func (f *fileSystem) RemoveXAttr(_ <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	if f.hidesXattr(name) {
		return fuse.ENOTSUP
	}
	_, _, err := do[*meta.EmptyResult](f, h, &meta.RemoveXattr{Cred: f.cred(h), Ino: f.ino(h.NodeId), Name: name})
	return status(err)
}

// removeCapabilities follows a write to a file that has extended attributes. Linux does this itself, except for direct I/O.
// The question costs a round trip. Under a lease its answer holds until the next invalidation, which every recall has.
func (f *fileSystem) removeCapabilities(h *fuse.InHeader, call *Call) {
	now, isKnown := f.conn.invalidations.Load()+1, false
	f.conn.nodes.update(h.NodeId, func(n *node) { isKnown, n.noCapabilitiesAt = n.noCapabilitiesAt == now, now })
	if isKnown && call.leased {
		return
	}
	ino := f.ino(h.NodeId)
	if _, _, err := do[*meta.BytesResult](f, h, &meta.GetXattr{Ino: ino, Name: meta.XattrCapabilities}); err != nil {
		return
	}
	if _, _, err := do[*meta.EmptyResult](f, h, &meta.RemoveXattr{Ino: ino, Name: meta.XattrCapabilities}); err != nil {
		f.conn.log.Warn("fuse: a written file keeps its capabilities", "inode", uint64(ino), "err", err)
	}
}
