//go:build linux

package sharedpages

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"os"

	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/shmstore"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// The items that Pages has at the keeper, besides those of the content mount's connection.
const (
	keptShares      = "shares"
	keptProcesses   = "process-namespace"
	keptContentTree = "content-tree" // kept last
)

// savedVersion is the format version of keptShares.
const savedVersion = 1

// The records in keptShares.
const (
	savedShare        shmstore.Kind = iota + 1 // JSON: share
	savedSharedHandle                          // handleRecord, in native byte order
)

// handleRecord is the saved form of a sharedHandle.
type handleRecord struct{ Share, Front, Backing, Thread uint64 }

func (p *Pages) saveRecord(ref *shmstore.Ref, kind shmstore.Kind, data []byte) {
	if p.store != nil {
		p.store.Replace(ref, kind, data)
	}
}

func (s *share) save() {
	data, _ := json.Marshal(s) // plain data
	s.sharer.pages.saveRecord(&s.saved, savedShare, data)
}

func (h *sharedHandle) save() {
	var data []byte
	if h.front != 0 || h.backing != 0 {
		data, _ = binary.Append(nil, binary.NativeEndian, handleRecord{h.share.ID, h.front, h.backing, uint64(h.thread)}) // plain data
	}
	h.share.sharer.pages.saveRecord(&h.saved, savedSharedHandle, data)
}

func processNamespace() string {
	name, _ := os.Readlink("/proc/self/ns/pid") // without /proc no file can be registered
	return name
}

func (p *Pages) handToKeeper() (err error) {
	scope := p.cfg.Holder
	if p.store, err = scope.Store(keptShares, savedVersion, p.cfg.Logger); p.store == nil {
		return err
	}
	if err := keeper.Save(scope, keptProcesses, processNamespace()); err != nil {
		return err
	}
	return scope.KeepFD(keptContentTree, p.mount.Tree())
}

// takeOver restores the shares, and serves the content mount. Its requests wait for Resume.
func (p *Pages) takeOver() (err error) {
	scope := p.cfg.Holder
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.store, err = scope.Store(keptShares, savedVersion, p.cfg.Logger); err != nil {
		return err
	}
	if err := p.restore(); err != nil {
		return err
	}
	if before, err := keeper.Load[string](scope, keptProcesses); before == nil || *before != processNamespace() {
		_ = p.disableOn(errs.E("", errs.Unsupported, "the previous daemon was in another process namespace", err))
	}
	if p.mount, err = p.kernel.TakeOver(p); err != nil {
		return err
	}
	tree, err := scope.FD(keptContentTree)
	p.mount.SetTree(tree)
	for _, f := range p.files { // the sessions do not reclaim the leases of files
		f.inherited, f.lookups = true, p.mount.Lookups(f.ino)
		f.dropPages(func() {})
	}
	return err
}

func (p *Pages) restore() error {
	shares := map[uint64]*share{}
	sharesErr := p.store.Scan(func(ref shmstore.Ref, kind shmstore.Kind, data []byte) error {
		if kind != savedShare {
			return nil
		}
		s := &share{saved: ref}
		err := json.Unmarshal(data, s)
		s.sharer = p.sharerOf(s.Device)
		shares[s.ID], s.sharer.shares[s.Ino] = s, s
		if s.BackingID != 0 {
			s.attach(&meta.Attr{Size: s.Version.Size})
		}
		return err
	})
	handlesErr := p.store.Scan(func(ref shmstore.Ref, kind shmstore.Kind, data []byte) error {
		var r handleRecord
		if _, err := binary.Decode(data, binary.NativeEndian, &r); err == nil && kind == savedSharedHandle && shares[r.Share] != nil {
			(&sharedHandle{shares[r.Share], r.Front, r.Backing, uint32(r.Thread), ref}).add()
		}
		return nil
	})
	for _, s := range shares {
		if s.handles == 0 {
			s.busy = make(chan struct{})
		}
		s.handles++ // until Resume
		p.inherited = append(p.inherited, s)
	}
	return errors.Join(sharesErr, handlesErr)
}

// Resume is called once, when the mounts of the previous daemon are served again.
func (p *Pages) Resume() {
	if p == nil {
		return
	}
	for _, m := range p.sharers { // these were not taken over
		m.End()
	}
	for _, s := range p.inherited {
		if session := s.sharer.cfg.Session; session != nil {
			session.OpenFile(s.Ino)
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.inherited {
		if s.handles--; s.handles == 0 {
			s.end()
		}
	}
	p.inherited = nil
	clear(p.sharers)
	close(p.resumed)
}
