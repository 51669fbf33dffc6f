package keeper

import (
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/shmstore"
)

// Scope is what the keeper keeps for one user, such as a mount. A nil Scope keeps nothing.
type Scope struct {
	link   *Link
	prefix string
}

func (s *Scope) put(name string, it item) {
	l := s.link
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.items == nil {
		l.items = map[string]item{}
	}
	l.items[s.prefix+name].fd.close()
	l.items[s.prefix+name] = it
	l.sendLocked(message{Op: opKeep, Name: s.prefix + name, Data: it.data}, it.fd)
}

func (s *Scope) get(name string) item {
	if s == nil {
		return item{}
	}
	s.link.mu.Lock()
	defer s.link.mu.Unlock()
	return s.link.items[s.prefix+name]
}

// Has reports whether something is kept under name.
func (s *Scope) Has(name string) bool {
	it := s.get(name)
	return it.fd != 0 || it.data != nil
}

// KeepFD keeps a copy of a descriptor.
func (s *Scope) KeepFD(name string, fd int) error {
	if s == nil {
		return nil
	}
	fd, err := dup(fd)
	if err == nil {
		s.put(name, item{fd: descriptor(fd)})
	}
	return err
}

// FD returns a new copy of a kept descriptor, or -1 if there is none.
func (s *Scope) FD(name string) (int, error) {
	it := s.get(name)
	if it.fd == 0 {
		return -1, nil
	}
	return dup(int(it.fd))
}

// File is FD for a file that has a path. It returns nil if there is none.
func (s *Scope) File(name string) (*os.File, error) {
	fd, err := s.FD(name)
	if fd < 0 || err != nil {
		return nil, err
	}
	path, err := os.Readlink("/proc/self/fd/" + strconv.Itoa(fd))
	if err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), path), nil
}

// Save keeps a small value as JSON.
func Save[T any](s *Scope, name string, value T) error {
	data, err := json.Marshal(value)
	if s != nil && err == nil {
		s.put(name, item{data: data})
	}
	return err
}

// Load returns the value that Save kept, or nil.
func Load[T any](s *Scope, name string) (value *T, err error) {
	if data := s.get(name).data; data != nil {
		err = json.Unmarshal(data, &value)
	}
	return value, err
}

// Store opens the kept store of that name, or creates one. A nil Scope returns nil.
func (s *Scope) Store(name string, version uint64, log *slog.Logger) (*shmstore.Store, error) {
	if s == nil {
		return nil, nil
	}
	onFailure := func(err error) {
		log.Error("cannot record state in shared memory; a crash of this daemon will disconnect its users", "err", err)
	}
	file, err := s.File(name)
	if err != nil {
		return nil, err
	} else if file != nil {
		return shmstore.Open(file, version, onFailure)
	}
	store, err := shmstore.Create(version, onFailure)
	if err != nil {
		return nil, err
	}
	if err := s.KeepFD(name, int(store.File().Fd())); err != nil {
		return nil, errors.Join(err, store.Close())
	}
	return store, nil
}

// Drop closes the items whose names begin with prefix; "" means all.
func (s *Scope) Drop(prefix string) {
	if s == nil {
		return
	}
	l := s.link
	l.mu.Lock()
	defer l.mu.Unlock()
	dropItems(l.items, s.prefix+prefix)
	l.sendLocked(message{Op: opDrop, Name: s.prefix + prefix}, 0)
}

func dropItems(items map[string]item, prefix string) {
	for name, it := range items {
		if strings.HasPrefix(name, prefix) {
			it.fd.close()
			delete(items, name)
		}
	}
}
