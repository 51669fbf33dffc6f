package sockets

import (
	"net"
	"os"
	"slices"
	"testing"

	"agentdrive/internal/errs"
)

const tcpTable = `  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 12345 1 0 100 0 0 10 0
   1: 0100007F:1F90 0100007F:D431 01 00000000:00000000 00:00000000 00000000     0        0 12346 1 0 100 0 0 10 0
   2: 00000000000000000000000001000000:0BB8 00000000000000000000000000000000:0000 0A 0:0 00:0 0 0 0 77 1 0
   3: 0000000000000000FFFF00000100007F:0050 00000000000000000000000000000000:0000 0A 0:0 00:0 0 0 0 78 1 0
   4: garbage
`

func TestParse(t *testing.T) {
	got := Parse("tcp", tcpTable)
	want := []Socket{
		{Protocol: "tcp", LocalAddr: "127.0.0.1", LocalPort: 8080, RemoteAddr: "*", State: "LISTEN", inode: "12345"},
		{Protocol: "tcp", LocalAddr: "::1", LocalPort: 3000, RemoteAddr: "*", State: "LISTEN", inode: "77"},
		{Protocol: "tcp", LocalAddr: "127.0.0.1", LocalPort: 80, RemoteAddr: "*", State: "LISTEN", inode: "78"},
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %+v", got)
	}
}

func FuzzParse(f *testing.F) {
	f.Add("tcp", tcpTable)
	f.Add("udp", tcpTable)
	f.Fuzz(func(t *testing.T, protocol, text string) {
		for _, s := range Parse(protocol, text) {
			if s.LocalPort < 0 || s.LocalPort > 65535 {
				t.Errorf("port %d", s.LocalPort)
			}
		}
	})
}

func FuzzParseStat(f *testing.F) {
	f.Add("12 (a (b) c) S 1 12 12 0")
	f.Add(")(")
	f.Fuzz(func(t *testing.T, text string) { parseStat(text) })
}

func TestOf(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	port := l.Addr().(*net.TCPAddr).Port
	mine, err := Of(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	if !slices.ContainsFunc(mine, func(s Socket) bool { return s.LocalPort == port && s.Protocol == "tcp" && s.Pid == os.Getpid() }) {
		t.Errorf("port %d is not in %+v", port, mine)
	}
	open, err := Listening()
	if err != nil || !open[port] {
		t.Errorf("port %d does not listen: %v", port, err)
	}
	if _, err := Of(1 << 30); !errs.Is(err, errs.NotExist) {
		t.Errorf("a missing process: %v", err)
	}
}

func TestListeningByDiag(t *testing.T) {
	for _, address := range []string{"127.0.0.1:0", ":0"} { // the second is IPv6 where that exists
		l, err := net.Listen("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		if open, err := listeningByDiag(); err != nil || !open[l.Addr().(*net.TCPAddr).Port] {
			t.Errorf("%v is not in %v: %v", l.Addr(), open, err)
		}
	}
}
