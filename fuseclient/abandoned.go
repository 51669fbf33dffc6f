package fuseclient

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/json"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// SessionFiles keeps a file for each session, locked by the process that serves
// it. An unlocked file belongs to a process that has died. Ending its session
// spares other mounts the wait for it to expire.
type SessionFiles struct {
	Dir   string // "" disables the files
	Proxy string // through which this process reaches the servers, if any
}

// sessionRecord is the content of such a file.
type sessionRecord struct {
	Proxy    string
	Servers  []string
	Identity ed25519.PublicKey
	Cluster  [16]byte
	Group    uint32
	Resume   meta.Resume
}

// sessionFile is the file of one client. A nil one does nothing.
type sessionFile struct {
	mu     sync.Mutex // guards the fields below; held during I/O
	file   *os.File
	record sessionRecord
}

// create makes a session file, or takes over the one that the keeper has kept
// locked.
func (s SessionFiles) create(scope *keeper.Scope, record sessionRecord) (*sessionFile, error) {
	if s.Dir == "" {
		return nil, nil
	}
	record.Proxy = s.Proxy
	if f, err := scope.File(keptSession); err != nil {
		return nil, err
	} else if f != nil {
		return &sessionFile{file: f, record: record}, nil
	}
	if err := os.MkdirAll(s.Dir, 0o700); err != nil {
		return nil, err
	}
	f, err := lockfile.Block(filepath.Join(s.Dir, rand.Text()), os.O_CREATE|os.O_EXCL|os.O_WRONLY)
	if err != nil {
		return nil, err
	}
	return &sessionFile{file: f, record: record}, scope.KeepFD(keptSession, int(f.Fd()))
}

// save records a session, unless a later one is recorded.
func (f *sessionFile) save(session meta.Resume, group uint32, servers []string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if group == f.record.Group && session.Session < f.record.Resume.Session {
		return nil
	}
	f.record.Resume, f.record.Group, f.record.Servers = session, group, servers
	b, err := json.Marshal(&f.record)
	if err == nil {
		_, err = f.file.WriteAt(b, 0) // a reader ignores what follows the record
	}
	return err
}

// close removes the file if the session has ended, and otherwise leaves it to EndAbandoned.
func (f *sessionFile) close(ended bool) {
	if f == nil {
		return
	}
	if ended {
		os.Remove(f.file.Name())
	}
	f.file.Close()
}

// saveSessionLocked records the session after a Welcome.
func (r *runner) saveSessionLocked(w *meta.Welcome) {
	if r.sessionFile == nil {
		return
	}
	session := meta.Resume{Session: w.Session, Epoch: w.Epoch, Nonce: r.core.Nonce()}
	r.spawn(func() {
		if err := r.sessionFile.save(session, r.group.Load(), r.client.Servers()); err != nil {
			r.log.Warn("cannot record the session; after a crash, other mounts will wait for it to expire", "err", err)
		}
	})
}

// abandonedRetryAge is the age up to which a file is kept for another attempt
// to end its session.
const abandonedRetryAge = time.Minute

// EndAbandoned ends the sessions of dead processes that have files in dir, and returns
// their number. It gives up when ctx ends: sessions also expire by themselves.
func EndAbandoned(ctx context.Context, dir string, network func(proxy string) (rpc.Network, error)) int {
	entries, _ := os.ReadDir(dir) // missing until the first session
	ended := make(chan bool)
	for _, e := range entries {
		go func() { ended <- endAbandoned(ctx, filepath.Join(dir, e.Name()), network) }()
	}
	n := 0
	for range entries {
		if <-ended {
			n++
		}
	}
	return n
}

func endAbandoned(ctx context.Context, name string, network func(proxy string) (rpc.Network, error)) bool {
	f, err := os.Open(name)
	if err != nil {
		return false
	}
	defer f.Close()
	if unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil {
		return false
	}
	var record sessionRecord
	if err = json.NewDecoder(f).Decode(&record); err == nil { // fails if its creator has yet to lock it
		err = record.end(ctx, network)
	}
	if info, statErr := f.Stat(); err == nil || statErr == nil && time.Since(info.ModTime()) > abandonedRetryAge {
		os.Remove(name)
	}
	return err == nil
}

func (s *sessionRecord) end(ctx context.Context, network func(proxy string) (rpc.Network, error)) error {
	via, err := network(s.Proxy)
	if err != nil {
		return err
	}
	mc, err := metaclient.New(metaclient.Config{Servers: s.Servers, Network: via, Server: s.Identity})
	if err != nil {
		return err
	}
	defer mc.Close()
	for !s.close(ctx, mc) {
		if retry.Sleep(ctx, 50*time.Millisecond) != nil {
			return ctx.Err()
		}
	}
	return nil
}

// close makes one attempt, and reports whether the session is over.
func (s *sessionRecord) close(ctx context.Context, mc *metaclient.Client) bool {
	stream, err := mc.OpenStream(ctx, s.Cluster, s.Group, "")
	if err != nil {
		return false
	}
	defer stream.Close()
	err = stream.Send([][]byte{stream.Encode(&s.Resume)})
	for err == nil {
		var frames []meta.Frame
		frames, err = stream.Recv()
		for _, f := range frames {
			switch f.(type) {
			case *meta.Welcome:
				err = stream.Send([][]byte{stream.Encode(&meta.Close{})})
			case *meta.Evicted:
				return true
			}
		}
	}
	return false
}
