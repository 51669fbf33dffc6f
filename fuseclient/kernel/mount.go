//go:build linux

package kernel

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime/debug"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/fusemount"
	"agentdrive/internal/errs"
	"agentdrive/internal/fusetransport"
	"agentdrive/metaserver/meta"
)

// Mount is a mounted file system that is being served.
type Mount struct {
	cfg      Config
	log      *slog.Logger
	conn     *conn
	dev      string // device number as in mountinfo, such as "0:57"
	direct   bool   // mounted by mount(2), not by fusermount3
	detached bool   // made by NewDetached: the process that attached it unmounts it
	nesting  bool   // see Users.CanMount
	idmap    bool   // asks for FUSE_ALLOW_IDMAP
	inside   bool   // made within another user namespace
	proto    Protocol
	done     chan struct{} // closed when all references are returned to the Backend
}

// Protocol is what the kernel offered at INIT.
type Protocol struct {
	Major, Minor uint32
	Flags        uint64 // FUSE_INIT flags, both words
}

// New mounts the Backend's file system at cfg.Dir and serves it until it is
// unmounted. The calling process must not use files below Dir: a page fault or
// a poll there would wait for the process itself.
func New(b Backend, cfg Config) (*Mount, error) {
	cfg, err := cfg.forBackend(b).withDefaults()
	if err != nil {
		return nil, err
	}
	if cfg.Dir, err = fusemount.ResolveDir(cfg.Dir); err != nil {
		return nil, err
	}
	fd, direct, err := fusemount.Mount(cfg.mountOptions())
	if err != nil {
		return nil, err
	}
	m := &Mount{cfg: cfg, log: cfg.Logger.With("mount", cfg.Dir), direct: direct, done: make(chan struct{})}
	if m.dev, err = fusemount.Find(m.cfg.Dir); err != nil {
		return nil, errors.Join(err, unix.Close(fd), m.detach(true))
	}
	if err := m.serve(b, fd); err != nil {
		return nil, errors.Join(err, m.detach(true)) // ends the workers
	}
	m.conn.watchNestedMounts(m.dev)
	m.raiseReadAhead()
	return m, nil
}

// serve answers INIT and starts the workers. It takes ownership of fd.
func (m *Mount) serve(b Backend, fd int) error {
	dev, err := fusetransport.New(fd, m.transportConfig())
	if err != nil {
		return err
	}
	if err := m.init(m.newConn(dev, b)); err != nil {
		return errors.Join(err, dev.Close())
	}
	m.conn.detectEpochSupport()
	m.attach(b)
	m.start()
	return nil
}

func (m *Mount) transportConfig() fusetransport.Config {
	return fusetransport.Config{
		MaxWrite: m.cfg.MaxWrite, IdleReaders: m.cfg.IdleReaders, Sparing: m.cfg.Sparing, Spin: m.cfg.Spin, Log: m.log,
	}
}

func (m *Mount) newConn(dev *fusetransport.Conn, b Backend) *fileSystem {
	m.conn = newConn(dev, b, m.cfg)
	m.conn.noDevices = m.detached
	m.conn.self = selfAccess{dev: m.dev, denied: m.inside}
	m.conn.sharer = m.newSharer(b)
	if content, ok := b.(contentBackend); ok {
		m.conn.self.content = content.pages
	}
	if !m.detached || m.cfg.Lower {
		m.conn.self.dir = m.cfg.Dir
	}
	return &fileSystem{
		appends:       splitAppends{maxWrite: m.cfg.MaxWrite},
		RawFileSystem: fuse.NewDefaultRawFileSystem(), backend: b, conn: m.conn, acl: m.cfg.ACL, locks: m.cfg.Locks, lower: m.cfg.Lower,
	}
}

func (m *Mount) attach(b Backend) {
	m.conn.directMaps = m.proto.Flags&fuse.CAP_DIRECT_IO_ALLOW_MMAP != 0
	m.conn.directWrites = m.cfg.Mode == meta.AppendOnly || !m.cfg.CachedWrites && m.conn.directMaps
	b.Attach(m.conn)
}

func (m *Mount) start() {
	m.startEvents()
	m.conn.dev.Start(m.conn)
	go func() {
		if err := m.conn.teardown(); err != nil {
			m.log.Error("fuse: closing the device", "err", err)
		}
		close(m.done)
	}()
}

func (m *Mount) protocolOptions() *fuse.MountOptions {
	extra := uint64(fuse.CAP_HANDLE_KILLPRIV_V2 | fuse.CAP_READDIRPLUS_AUTO | fuse.CAP_EXPORT_SUPPORT)
	if m.cfg.Mode != meta.AppendOnly {
		// With ASYNC_DIO the pieces of one large write may be reordered. An
		// append-only mount would refuse a late piece, because the file has
		// grown past it.
		extra |= fuse.CAP_ASYNC_DIO | fuse.CAP_DIRECT_IO_ALLOW_MMAP
	}
	if m.cfg.ACL {
		extra |= fuse.CAP_POSIX_ACL | fuse.CAP_DONT_MASK
	}
	return &fuse.MountOptions{
		MaxWrite:      m.cfg.MaxWrite,
		MaxReadAhead:  m.cfg.ReadAhead,
		MaxBackground: m.cfg.MaxBackground,
		Name:          fusemount.Subtype,
		// go-fuse enables READDIRPLUS, ASYNC_READ, PARALLEL_DIROPS, MAX_PAGES
		// and AUTO_INVAL_DATA itself. Two features stay off: WRITEBACK_CACHE,
		// which cannot be kept coherent, and ATOMIC_O_TRUNC, so that truncation
		// arrives as SETATTR.
		EnableLocks:          m.cfg.Locks,
		EnableSymlinkCaching: true, // the target of an inode never changes
		IDMappedMount:        m.idmap,
		ExtraCapabilities:    extra,
		DisabledCapabilities: fuse.CAP_PASSTHROUGH,
		Logger:               slog.NewLogLogger(m.log.Handler(), slog.LevelDebug),
		PanicHandler: func(v any) fuse.Status {
			m.log.Error("fuse: panic in a request", "panic", v, "stack", string(debug.Stack()))
			return fuse.EIO
		},
	}
}

// init answers the kernel's first request. It runs before any worker starts, so
// that go-fuse's negotiated state is visible to all of them.
func (m *Mount) init(fs *fileSystem) error {
	const op = "kernel.init"
	buf, err := m.conn.dev.ReadInit()
	if err != nil {
		return errs.E(op, errs.IO, "no first request", err)
	}
	reply, err := m.negotiate(fs, buf)
	if err != nil {
		return err
	}
	if !m.conn.dev.WriteInit(reply) {
		return errs.E(op, errs.IO, "kernel refused the answer", nil)
	}
	return m.handToKeeper(buf)
}

// negotiate sets the protocol server up from the INIT request, and returns the reply.
func (m *Mount) negotiate(fs *fileSystem, buf []byte) ([]byte, error) {
	const op = "kernel.init"
	if len(buf) < inHeaderBytes+16 {
		return nil, errs.E(op, errs.IO, "first request too short", nil)
	}
	h := parseHeader(buf)
	if h.op != opInit {
		return nil, errs.E(op, errs.IO, fmt.Sprintf("first request is %d", h.op), nil)
	}
	m.proto = Protocol{
		Major: uint32(uint32At(buf, inHeaderBytes)),
		Minor: uint32(uint32At(buf, inHeaderBytes+4)),
		Flags: uint64(uint32At(buf, inHeaderBytes+12)) | uint64(uint32At(buf, inHeaderBytes+16))<<32,
	}
	options := m.protocolOptions()
	if m.conn.sharer != nil {
		options.DisabledCapabilities, options.MaxStackDepth = 0, 1
	}
	if m.cfg.IOUring {
		m.log.Warn("fuse: io_uring is no longer supported; using /dev/fuse")
	}
	var served fuse.RawFileSystem = fs
	if isSnapshot(fs.backend) {
		served = snapshotFS{fs, m.proto.Flags&fuse.CAP_NO_OPENDIR_SUPPORT != 0, m.cfg.NoXattrs, new(openBudget)}
	} else if pages := m.conn.self.content; pages != nil {
		served = contentFS{fs, pages}
	}
	m.conn.ps = fuse.NewProtocolServer(served, options)
	out := make([]byte, maxReplySize(h.op, buf))
	w, st := m.conn.ps.HandleRequest([][]byte{buf}, [][]byte{out})
	if !st.Ok() || w < outHeaderBytes || uint32At(out, 4) != 0 {
		return nil, errs.E(op, errs.Unsupported,
			fmt.Sprintf("protocol %d.%d of this kernel", m.proto.Major, m.proto.Minor), nil)
	}
	return out[:w], nil
}

// Protocol returns what the kernel offered at INIT.
func (m *Mount) Protocol() Protocol { return m.proto }

// Dir is the mount point, absolute and without symbolic links.
func (m *Mount) Dir() string { return m.cfg.Dir }

// raiseReadAhead raises this mount's read-ahead window above the 128 KiB that
// the kernel offers at INIT. Only root may do so; other users keep the smaller
// window.
func (m *Mount) raiseReadAhead() {
	if os.Geteuid() != 0 {
		return
	}
	file := "/sys/class/bdi/" + m.dev + "/read_ahead_kb"
	if err := os.WriteFile(file, fmt.Appendf(nil, "%d", m.cfg.ReadAhead>>10), 0); err != nil {
		m.log.Warn("fuse: read-ahead stays small", "err", err)
	}
}
