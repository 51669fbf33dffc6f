package sim

import (
	"fmt"
	"path"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"

	client_core "agentdrive/fuseclient/core"
)

// This file turns the system calls of a single Python program into the requests that Linux and
// fuseclient/kernel make for them. Unlike the model in kernel.go, it resolves paths and checks
// permissions, and has no locks.

// vfs is what a kernel caches.
type vfs struct {
	names   map[dentry]vfsName     // look-up only
	inodes  map[meta.Ino]*vfsInode // look-up only
	epoch   uint64
	unnamed []*vfsInode // to be forgotten when the program has closed its file
}

// vfsName is a directory entry. It stays when it has expired, and is then revalidated.
type vfsName struct {
	inode *vfsInode // nil in a negative entry
	until int64
	epoch uint64
}

type vfsInode struct {
	ino       meta.Ino
	name      dentry
	lookups   uint64
	size      uint64
	until     int64 // when the attributes expire
	hasPages  bool
	contended bool // client_core.Answer.Contended of the last GETATTR
}

func newVFS() vfs {
	return vfs{names: map[dentry]vfsName{}, inodes: map[meta.Ino]*vfsInode{meta.RootIno: {ino: meta.RootIno}}}
}

func (v *vfs) invalidate(items []client_core.Inval) {
	for _, it := range items {
		key := dentry{it.Dir, it.Name}
		if it.Epoch {
			v.epoch++
		} else if name, ok := v.names[key]; ok {
			v.names[key] = vfsName{inode: name.inode}
		}
		if n := v.inodes[max(it.Ino, it.Dir)]; n != nil {
			n.until, n.hasPages = 0, n.hasPages && it.Attr
		}
	}
}

func (v *vfs) dropName(key dentry) {
	if n := v.names[key].inode; n != nil {
		v.unnamed = append(v.unnamed, n)
	}
	delete(v.names, key)
}

func (m *fleetMount) forgetUnnamed() {
	for _, n := range m.unnamed {
		if m.inodes[n.ino] == n && m.names[n.name].inode != n {
			delete(m.inodes, n.ino)
			m.post(client_core.Forget{Ino: n.ino, N: n.lookups})
		}
	}
	m.unnamed = nil
}

// enter takes a reply that refers to an inode by a name.
func (m *fleetMount) enter(key dentry, a *meta.Attr, timeout client_core.Cache) *vfsInode {
	n := m.inodes[a.Ino]
	if n == nil {
		n = &vfsInode{ino: a.Ino}
		m.inodes[a.Ino] = n
	}
	m.dropName(key)
	n.lookups++
	n.name, n.size, n.until = key, a.Size, m.f.w.now+int64(timeout.Attr)
	m.names[key] = vfsName{n, m.f.w.now + int64(timeout.Entry), m.epoch}
	return n
}

func (m *fleetMount) getAttr(n *vfsInode, op any) error {
	if m.f.w.now < n.until {
		return nil
	}
	a := m.call(op)
	if a.Err == nil {
		n.size, n.until, n.contended = a.Result.(*meta.AttrResult).Attr.Size, m.f.w.now+int64(a.Cache.Attr), a.Contended
	}
	return a.Err
}

func (m *fleetMount) stat(n *vfsInode) error { return m.getAttr(n, &meta.GetAttr{Ino: n.ino}) }

// permit is a permission check for each of the inodes.
func (m *fleetMount) permit(inodes ...*vfsInode) error {
	for _, n := range inodes {
		var op any = &meta.GetAttr{Ino: n.ino}
		if n.contended {
			op = client_core.GetAccess{Ino: n.ino}
		}
		if err := m.getAttr(n, op); err != nil {
			return err
		}
	}
	return nil
}

// lookup returns the inode of a name, or nil. If the revalidation of an entry finds another inode
// or none, Linux drops the entry and asks again. It always revalidates the target of a rename.
func (m *fleetMount) lookup(dir *vfsInode, name string, renameTarget bool) (*vfsInode, error) {
	key := dentry{dir.ino, name}
	old := m.names[key]
	if m.f.w.now < old.until && old.epoch == m.epoch && !renameTarget {
		return old.inode, nil
	}
	a := m.call(&meta.Lookup{Parent: dir.ino, Name: name})
	found, _ := a.Result.(*meta.EntryResult)
	switch {
	case a.Err != nil && !errs.Is(a.Err, errs.NotExist):
		return nil, a.Err
	case old.inode != nil && (found == nil || found.Attr.Ino != old.inode.ino):
		if found != nil {
			m.post(client_core.Forget{Ino: found.Attr.Ino, N: 1})
		}
		m.dropName(key)
		return m.lookup(dir, name, renameTarget)
	case found == nil:
		m.names[key] = vfsName{nil, m.f.w.now + int64(a.Cache.Entry), m.epoch}
		return nil, nil
	}
	return m.enter(key, &found.Attr, a.Cache), nil
}

func (m *fleetMount) existing(dir *vfsInode, name string) (*vfsInode, error) {
	n, err := m.lookup(dir, name, false)
	if err == nil && n == nil {
		err = errs.E("lookup", errs.NotExist, name, nil)
	}
	return n, err
}

// parent walks to the last directory of a path, and checks that each may be searched.
func (m *fleetMount) parent(file string) (dir *vfsInode, err error) {
	dir = m.inodes[meta.RootIno]
	for _, name := range strings.Split(file, "/")[:strings.Count(file, "/")] {
		if err := m.permit(dir); err != nil {
			return nil, err
		}
		if dir, err = m.existing(dir, name); err != nil {
			return nil, err
		}
	}
	return dir, m.permit(dir)
}

// resolve is open(2) without O_CREAT, up to the OPEN request.
func (m *fleetMount) resolve(file string) (*vfsInode, error) {
	dir, err := m.parent(file)
	if err != nil {
		return nil, err
	}
	n, err := m.existing(dir, path.Base(file))
	if err != nil {
		return nil, err
	}
	return n, m.permit(n)
}

// isNewName reports whether the adapter skips the lookup of a name that is about to be created.
func (m *fleetMount) isNewName(dir *vfsInode, name string) bool {
	return dir.contended && m.names[dentry{dir.ino, name}].inode == nil
}

// create is resolve, but creates what does not exist.
func (m *fleetMount) create(file string, mode uint32) (*vfsInode, error) {
	dir, err := m.parent(file)
	if err != nil {
		return nil, err
	}
	name := path.Base(file)
	if mode&meta.ModeType == meta.ModeDir || !m.isNewName(dir, name) {
		if n, err := m.lookup(dir, name, false); err != nil {
			return nil, err
		} else if n != nil {
			return n, m.permit(n)
		}
	}
	if err := m.permit(dir); err != nil {
		return nil, err
	}
	a := m.call(&meta.Make{Parent: dir.ino, Name: name, Mode: mode, Excl: mode&meta.ModeType == meta.ModeDir})
	if a.Err != nil {
		return nil, a.Err
	}
	dir.until = 0
	return m.enter(dentry{dir.ino, name}, &a.Result.(*meta.EntryResult).Attr, a.Cache), nil
}

func (m *fleetMount) mkdir(dir string) error {
	_, err := m.create(dir, meta.ModeDir|0o755)
	return err
}

func (m *fleetMount) close(n *vfsInode) {
	m.post(client_core.CloseFile{Ino: n.ino})
	m.forgetUnnamed()
}

// writeText writes a new file, or appends to one.
func (m *fleetMount) writeText(file, text string, appends bool) error {
	n, err := m.create(file, meta.ModeRegular|0o644)
	if err != nil {
		return err
	}
	m.post(client_core.OpenWriteOnly{Ino: n.ino})
	defer m.close(n)
	err = m.stat(n)
	if err == nil && appends {
		err = m.stat(n) // lseek to the end
	}
	if err == nil && text != "" {
		err = m.call(client_core.WriteFile{Ino: n.ino, Off: n.size, Data: []byte(text), Append: appends}).Err
		n.until, n.hasPages = 0, false
	}
	if err != nil {
		return err
	}
	return m.call(client_core.Flush{Ino: n.ino}).Err
}

// readText reads a file that is not empty and fits into a page.
func (m *fleetMount) readText(file string) error {
	n, err := m.resolve(file)
	if err != nil {
		return err
	}
	m.post(client_core.OpenFile{Ino: n.ino})
	defer m.close(n)
	n.hasPages = n.hasPages && m.core.KeepPages(n.ino)
	for range 3 { // fstat, fstat, read
		if err := m.stat(n); err != nil {
			return err
		}
	}
	if !n.hasPages {
		a := m.call(client_core.ReadFile{Ino: n.ino, Len: 4096})
		if a.Err != nil {
			return a.Err
		}
		plan := a.Result.(*client_core.FilePlan)
		if len(plan.Pieces) == 0 {
			return fmt.Errorf("%s is empty", file)
		}
		n.hasPages = plan.Keep
		if a.ReportRead {
			m.post(client_core.ReadFinished{Ino: n.ino})
		}
	}
	return m.stat(n) // the read that finds the end
}

func (m *fleetMount) rename(from, to string) error {
	defer m.forgetUnnamed()
	oldDir, err := m.parent(from)
	if err != nil {
		return err
	}
	newDir, err := m.parent(to)
	if err != nil {
		return err
	}
	oldKey, newKey := dentry{oldDir.ino, path.Base(from)}, dentry{newDir.ino, path.Base(to)}
	n, err := m.existing(oldDir, oldKey.name)
	if err != nil {
		return err
	}
	if !oldDir.contended || !m.isNewName(newDir, newKey.name) {
		if _, err := m.lookup(newDir, newKey.name, true); err != nil {
			return err
		}
	}
	if err := m.permit(oldDir, newDir); err != nil {
		return err
	}
	a := m.call(&meta.Rename{OldParent: oldKey.dir, OldName: oldKey.name, NewParent: newKey.dir, NewName: newKey.name})
	for _, ino := range a.Stale {
		m.invalidate([]client_core.Inval{{Ino: ino, Attr: true}})
	}
	if a.Err != nil {
		m.names[oldKey] = vfsName{inode: n}
		return a.Err
	}
	m.dropName(newKey)
	m.names[newKey], n.name = m.names[oldKey], newKey
	delete(m.names, oldKey)
	oldDir.until, newDir.until, n.until = 0, 0, 0
	return nil
}

// listDir reads until a reply is empty. Only the first request asks for attributes
// (READDIRPLUS_AUTO). A contended directory comes without them, and its end needs no request.
func (m *fleetMount) listDir(name string) (names []string, err error) {
	dir, err := m.resolve(name)
	if err != nil {
		return nil, err
	}
	if err := m.stat(dir); err != nil {
		return nil, err
	}
	for cookie := uint64(0); ; {
		op := &meta.ReadDir{Dir: dir.ino, Cookie: cookie, Limit: 32 << 10 / 48} // as dirWriter.fetch fills 32 KiB
		if dir.contended {
			op.Limit = 1024
		} else if cookie == 0 {
			op.Limit, op.Plus = 32<<10/176, true
		}
		a := m.call(op)
		if a.Err != nil {
			return nil, a.Err
		}
		page := a.Result.(*meta.DirResult)
		for i := range page.Entries {
			e := &page.Entries[i]
			names, cookie = append(names, e.Name), e.Cookie
			var timeout client_core.Cache
			if a.Lives != nil {
				timeout = a.Lives[i]
			}
			if page.Plus {
				m.enter(dentry{dir.ino, e.Name}, &e.Attr, timeout)
			}
		}
		if len(page.Entries) == 0 || page.EOF && dir.contended {
			return names, nil
		}
	}
}
