// Package ctl is the control channel between processes of one data directory:
// JSON lines over a unix socket.
//
// A client connects, writes one request line {"op": ..., "args": ...} and
// reads one reply line, {"result": ...} or {"failure": {"error", "kind",
// "hint"}}; kind is the number of an errs.Kind. Either side refuses lines over
// 1 MiB. When the client goes away, the context of its request ends.
//
// Sockets live in directories of mode 0700: whoever can open the directory
// may do everything. Paths longer than sun_path's 108 bytes work; they are
// reached through a descriptor of their directory.
package ctl

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
	"agentdrive/internal/sys"
)

const (
	maxLine     = 1 << 20
	maxSunPath  = 100 // of 108, with room for the terminating zero
	socketPerms = 0o600

	readTimeout  = time.Minute     // for a client to send its request
	writeTimeout = 5 * time.Second // for a client to take its reply
)

// Handler answers one request. The result is encoded as JSON; nil is fine.
type Handler func(ctx context.Context, op string, args json.RawMessage) (any, error)

// Failure is an error in transit.
type Failure struct {
	Error string    `json:"error"`
	Kind  errs.Kind `json:"kind"`
	Hint  string    `json:"hint,omitempty"`
}

// Fail turns an error into a Failure.
func Fail(err error) *Failure {
	return &Failure{Error: err.Error(), Kind: errs.KindOf(err), Hint: errs.HintOf(err)}
}

// Err turns a Failure back into an error of the same kind and hint.
func (f *Failure) Err() error {
	kind := f.Kind
	if !kind.Known() {
		kind = errs.Other
	}
	return errs.E("", kind, f.Error, nil).WithHint(f.Hint)
}

type request struct {
	Op     string          `json:"op"`
	Args   json.RawMessage `json:"args,omitempty"`
	Stream bool            `json:"stream,omitempty"` // see ExchangeStream
}

type reply struct {
	Result  json.RawMessage `json:"result,omitempty"`
	Failure *Failure        `json:"failure,omitempty"`
}

// Server answers requests until Close.
type Server struct {
	l      net.Listener
	handle Handler
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// Listen replaces the socket at path and serves h on it. The caller holds the
// lock that makes it the only listener there.
func Listen(path string, h Handler) (*Server, error) {
	l, err := Socket(path, socketPerms)
	if err != nil {
		return nil, err
	}
	return Serve(l, h), nil
}

// Serve serves h on a listener, which must authenticate its clients.
func Serve(l net.Listener, h Handler) *Server {
	s := &Server{l: l, handle: h}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.wg.Add(1)
	go s.accept()
	return s
}

// Socket replaces the socket at path, which may be longer than sun_path. Its file
// stays when the listener is closed.
func Socket(path string, mode os.FileMode) (*net.UnixListener, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, errs.E("ctl.listen", errs.IO, "", err)
	}
	short, done, err := shorten(path)
	if err != nil {
		return nil, err
	}
	defer done()
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: short, Net: "unix"})
	if err != nil {
		return nil, errs.E("ctl.listen", errs.IO, "", err)
	}
	l.SetUnlinkOnClose(false) // the short name is void by then
	if err := os.Chmod(path, mode); err != nil {
		l.Close()
		return nil, errs.E("ctl.listen", errs.IO, "", err)
	}
	return l, nil
}

// Close stops listening, ends the contexts of open requests, and waits until
// their handlers have returned and their replies are sent. It leaves the socket file: its directory's owner removes it.
// Not to be called from a handler.
func (s *Server) Close() error {
	err := s.l.Close()
	s.cancel()
	s.wg.Wait()
	return err
}

func (s *Server) accept() {
	defer s.wg.Done()
	for {
		conn, err := s.l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil { // out of descriptors
			time.Sleep(100 * time.Millisecond)
			continue
		}
		s.wg.Go(func() {
			defer conn.Close()
			s.serve(conn)
		})
	}
}

func (s *Server) serve(conn net.Conn) {
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	// Close does not wait for clients that have not asked yet.
	stop := context.AfterFunc(s.ctx, func() { conn.Close() })

	limited := &io.LimitedReader{R: conn, N: maxLine}
	in := bufio.NewReader(limited)
	var req request
	rep := reply{}
	_ = conn.SetReadDeadline(time.Now().Add(readTimeout))
	line, err := in.ReadBytes('\n')
	_ = conn.SetReadDeadline(time.Time{})
	if !stop() || err != nil {
		return // nobody asked anything
	}
	if err := json.Unmarshal(line, &req); err != nil {
		rep.Failure = Fail(errs.E("ctl", errs.Invalid, "request is not JSON", err))
	} else if req.Stream {
		limited.N = math.MaxInt64
		rep = s.answerStream(ctx, req, in, conn)
		defer awaitHangUp(conn)
	} else {
		gone := make(chan struct{})
		go func() { // a client that hangs up cancels its request
			defer close(gone)
			_, _ = in.ReadByte()
			cancel()
		}()
		rep = s.answer(ctx, req)
		defer func() { conn.Close(); <-gone }()
	}
	out, err := json.Marshal(rep)
	if err != nil {
		out, _ = json.Marshal(reply{Failure: Fail(errs.E("ctl", errs.Other, "reply", err))})
	}
	_ = conn.SetWriteDeadline(time.Now().Add(writeTimeout))
	// A client that does not read its reply has gone; there is nobody to tell.
	_, _ = conn.Write(append(out, '\n'))
}

func (s *Server) answer(ctx context.Context, req request) reply {
	result, err := s.handle(ctx, req.Op, req.Args)
	if err != nil {
		return reply{Failure: Fail(err)}
	}
	b, err := json.Marshal(result)
	if err != nil {
		return reply{Failure: Fail(errs.E("ctl", errs.Other, "result", err))}
	}
	return reply{Result: b}
}

// Call sends one request to the socket at path and decodes the reply's result
// into result (nil: discarded). errs.Unavailable: nobody listens. Errors of
// the handler come back with their kind and hint.
func Call(ctx context.Context, path, op string, args, result any) error {
	short, done, err := shorten(path)
	if err != nil {
		return err
	}
	defer done()
	var d net.Dialer
	conn, err := d.DialContext(ctx, "unix", short)
	if err != nil {
		return errs.E("ctl.call", errs.Unavailable, "nothing is listening on "+path, err)
	}
	return Exchange(ctx, conn, path, op, args, result)
}

// Exchange is Call on a connection, which it closes. path names the peer in errors.
func Exchange(ctx context.Context, conn net.Conn, path, op string, args, result any) (err error) {
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()

	b, err := request{Op: op}.line(args)
	if err != nil {
		return err
	}
	if _, err = conn.Write(b); err == nil {
		b, err = bufio.NewReader(io.LimitReader(conn, maxLine)).ReadBytes('\n')
	}
	return decodeReply(ctx, b, err, path, op, result)
}

func (r request) line(args any) (b []byte, err error) {
	if args != nil {
		r.Args, err = json.Marshal(args)
	}
	if err == nil {
		b, err = json.Marshal(r)
	}
	if err != nil {
		return nil, errs.E("ctl.call", errs.Other, r.Op, err)
	}
	return append(b, '\n'), nil
}

// decodeReply takes the result of reading a reply.
func decodeReply(ctx context.Context, b []byte, err error, path, op string, result any) error {
	if err != nil {
		if ctx.Err() != nil {
			return errs.E("ctl.call", errs.Timeout, fmt.Sprintf("no reply to %q from %s", op, path), ctx.Err())
		}
		return errs.E("ctl.call", errs.Unavailable, fmt.Sprintf("%s disconnected during %q", path, op), err)
	}
	var rep reply
	if err := json.Unmarshal(b, &rep); err != nil {
		return errs.E("ctl.call", errs.Corrupt, "reply from "+path+" is not JSON", err)
	}
	if rep.Failure != nil {
		return rep.Failure.Err()
	}
	if result == nil {
		return nil
	}
	if err := json.Unmarshal(rep.Result, result); err != nil {
		return errs.E("ctl.call", errs.Corrupt, "result from "+path, err)
	}
	return nil
}

// shorten gives a name for path that fits sun_path. done ends its validity.
func shorten(path string) (short string, done func(), err error) {
	if len(path) <= maxSunPath {
		return path, func() {}, nil
	}
	fd, err := unix.Open(filepath.Dir(path), sys.OPath|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", nil, errs.E("ctl", errs.Unavailable, filepath.Dir(path), err)
	}
	return fmt.Sprintf("/proc/self/fd/%d/%s", fd, filepath.Base(path)), func() { _ = unix.Close(fd) }, nil
}
