//go:build linux

package kernel

import (
	"os"
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"

	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/fusemount"
	"agentdrive/fuseclient/internal/isolated"
	"agentdrive/fuseclient/internal/sharedpages"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

const contentSource = "agentdrive-shared-pages"

// CheckSharedPages returns the reason why this process cannot use FUSE passthrough, or nil.
func CheckSharedPages() error {
	if !MapsIDs() {
		return errs.E("", errs.Unsupported, "Linux is older than 6.12", nil)
	}
	if ids, err := os.ReadFile("/proc/self/uid_map"); err == nil && !strings.Contains(string(ids), "4294967295") {
		return errs.E("", errs.Permission, "FUSE passthrough is not allowed in a user namespace", nil)
	}
	dev, tree, err := fusemount.NewTree(fusemount.Options{Source: contentSource, MaxWrite: maxWrite})
	if err != nil {
		return err
	}
	defer isolated.Close(tree)
	defer isolated.Close(dev)
	_, flags, err := readInit(dev)
	if err != nil {
		return err
	}
	if flags&fuse.CAP_PASSTHROUGH == 0 {
		return errs.E("", errs.Unsupported, "Linux was built without CONFIG_FUSE_PASSTHROUGH", nil)
	}
	return nil
}

// contentMounter implements sharedpages.Kernel.
type contentMounter struct{ cfg SharedPagesConfig }

func (contentMounter) Check() error { return CheckSharedPages() }

func (c contentMounter) Mount(p *SharedPages) (sharedpages.ContentMount, error) {
	return asContentMount(NewDetached(contentBackend{p}, c.mountConfig(), Users{Namespace: -1}))
}

func (c contentMounter) TakeOver(p *SharedPages) (sharedpages.ContentMount, error) {
	return asContentMount(TakeOver(contentBackend{p}, c.mountConfig()))
}

func (c contentMounter) mountConfig() Config {
	return Config{
		Dir: contentSource, Source: contentSource, AllowOther: true, Sparing: true, MaxBackground: 1024,
		Holder: c.cfg.Holder, Metrics: c.cfg.Metrics, Logger: c.cfg.Logger,
	}
}

// contentMount implements sharedpages.ContentMount.
type contentMount struct{ *Detached }

func asContentMount(d *Detached, err error) (sharedpages.ContentMount, error) {
	if err != nil {
		return nil, err
	}
	return contentMount{d}, nil
}

func (m contentMount) Invalidate(items []core.Inval, done func()) { m.conn.Invalidate(items, done) }
func (m contentMount) Resize(a meta.Attr, done func())            { m.conn.Resize(a, done) }
func (m contentMount) Lookups(ino meta.Ino) uint64                { return m.conn.nodes.lookups(uint64(ino)) }
func (m contentMount) SetTree(fd int)                             { m.tree = fd }
func (m contentMount) HasEnded() bool                             { return m.hasEnded() }

// contentBackend is the Backend of the content mount.
type contentBackend struct{ pages *SharedPages }

func (b contentBackend) Do(call *Call, op any) core.Answer {
	a, source := b.pages.Answer(call, op)
	if _, isPlan := a.Result.(*core.FilePlan); isPlan {
		call.source = source
	}
	return a
}

func (contentBackend) ReadData(call *Call, plan *core.FilePlan, dst []byte) (int, error) {
	return call.source.ReadData(call, plan, dst)
}

func (b contentBackend) Forget(ino meta.Ino, n uint64) { b.pages.Forget(ino, n) }

func (contentBackend) Attach(Notifier)             {}
func (contentBackend) OpenFile(meta.Ino) bool      { return true }
func (contentBackend) CloseFile(meta.Ino)          {}
func (contentBackend) TakeOver([]core.KernelInode) {}

// contentFS serves the content mount, whose handles each belong to a handle that passes through.
type contentFS struct {
	*fileSystem
	pages *SharedPages
}

// Open implements fuse.RawFileSystem.
func (f contentFS) Open(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	open := openOf(&in.InHeader, in.Flags)
	if !f.pages.OpenContent(open, func(handle uint64) bool { return handle&replayBit != 0 }) {
		return fuse.EACCES
	}
	f.conn.nodes.update(in.NodeId, func(n *node) { n.view.cachedReader = true })
	out.Fh, out.OpenFlags = open.Handle, fuse.FOPEN_KEEP_CACHE
	return fuse.OK
}

// Release implements fuse.RawFileSystem.
func (f contentFS) Release(cancel <-chan struct{}, in *fuse.ReleaseIn) {
	f.pages.ReleaseContent(in.Fh)
	f.fileSystem.Release(cancel, in)
}
