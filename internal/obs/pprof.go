package obs

import (
	"fmt"
	"net"
	"net/http"
	"net/http/pprof"
	"os"
	"time"

	"agentdrive/internal/sys"
)

// ProfileSocket is the abstract Unix socket on which a process serves pprof. An
// abstract socket leaves no file behind and is invisible to sandboxes, which have
// their own network namespaces.
func ProfileSocket(pid int) string { return fmt.Sprintf("@agentdrive-pprof-%d", pid) }

// ServeProfiles serves /debug/pprof/ on this process's ProfileSocket, to root and
// to the process's own user, until stop is called.
func ServeProfiles() (stop func(), err error) {
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: ProfileSocket(os.Getpid())})
	if err != nil {
		return nil, err
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 5 * time.Second}
	go server.Serve(ownerListener{l})
	return func() { server.Close(); l.Close() }, nil
}

// ownerListener checks peer credentials, as abstract sockets have no permissions.
type ownerListener struct{ *net.UnixListener }

// Accept implements net.Listener.
func (l ownerListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.AcceptUnix()
		if err != nil {
			return nil, err
		}
		if fromOwner(conn) {
			return conn, nil
		}
		conn.Close()
	}
}

func fromOwner(conn *net.UnixConn) (ok bool) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return false
	}
	err = raw.Control(func(fd uintptr) {
		uid, err := sys.PeerUID(int(fd))
		ok = err == nil && (uid == 0 || int(uid) == os.Geteuid())
	})
	return ok && err == nil
}
