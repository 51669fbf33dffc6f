// Package sockets tells which ports the processes of a sandbox listen on, from
// sock_diag and the tables in /proc.
//
// This package is not a supported API.
package sockets

import (
	"encoding/hex"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"agentdrive/internal/errs"
)

// Socket is a TCP socket that listens or a UDP socket that is bound, as the wire
// protocol describes it.
type Socket struct {
	Pid        int    `json:"pid"`
	Protocol   string `json:"protocol"` // tcp or udp
	LocalAddr  string `json:"localAddr"`
	LocalPort  int    `json:"localPort"`
	RemoteAddr string `json:"remoteAddr"`
	RemotePort int    `json:"remotePort"`
	State      string `json:"state"`
	Process    string `json:"processName"`
	inode      string
}

// Listening returns the TCP ports that somebody in this network namespace
// listens on.
func Listening() (map[int]bool, error) {
	if ports, err := listeningByDiag(); err == nil { // gVisor and some kernels lack it
		return ports, nil
	}
	all, err := table("/proc/self/net")
	if err != nil {
		return nil, err
	}
	ports := map[int]bool{}
	for _, s := range all {
		if s.Protocol == "tcp" {
			ports[s.LocalPort] = true
		}
	}
	return ports, nil
}

// Of returns the sockets of the process pid, its descendants and its process
// group, by port. A pid that nobody has is errs.NotExist.
func Of(pid int) ([]Socket, error) {
	if _, err := os.Stat(procPath(pid)); err != nil {
		return nil, errs.E("sockets", errs.NotExist, fmt.Sprintf("no process has the pid %d", pid), nil)
	}
	all, err := table(procPath(pid, "net"))
	if err != nil {
		return nil, err
	}
	byInode := map[string]Socket{}
	for _, s := range all {
		byInode[s.inode] = s
	}
	out := []Socket{}
	for _, member := range family(pid) {
		fds, err := os.ReadDir(procPath(member.pid, "fd"))
		if err != nil {
			continue // it has ended
		}
		for _, fd := range fds {
			target, _ := os.Readlink(procPath(member.pid, "fd", fd.Name())) // "": closed in the meantime
			inode := strings.TrimSuffix(strings.TrimPrefix(target, "socket:["), "]")
			if s, ok := byInode[inode]; ok {
				delete(byInode, inode) // inherited sockets are told once
				s.Pid, s.Process = member.pid, member.name
				out = append(out, s)
			}
		}
	}
	slices.SortFunc(out, func(a, b Socket) int { return a.LocalPort - b.LocalPort })
	return out, nil
}

func procPath(pid int, rest ...string) string {
	return filepath.Join(append([]string{"/proc", strconv.Itoa(pid)}, rest...)...)
}

// table reads the four socket tables of a network namespace.
func table(dir string) ([]Socket, error) {
	var out []Socket
	for _, name := range []string{"tcp", "tcp6", "udp", "udp6"} {
		b, err := os.ReadFile(filepath.Join(dir, name))
		if os.IsNotExist(err) {
			continue // no IPv6 here
		}
		if err != nil {
			return nil, errs.E("sockets", errs.IO, "", err)
		}
		out = append(out, Parse(strings.TrimSuffix(name, "6"), string(b))...)
	}
	return out, nil
}

// States of sockets in the tables (include/net/tcp_states.h). A UDP socket
// without a peer is "closed".
const (
	tcpListen = "0A"
	udpBound  = "07"
)

// Parse reads a table of /proc/net (proc_pid_net(5)) and returns what listens.
// Lines it does not understand are left out.
func Parse(protocol, text string) []Socket {
	wanted, state := tcpListen, "LISTEN"
	if protocol == "udp" {
		wanted, state = udpBound, "NONE"
	}
	var out []Socket
	for line := range strings.Lines(text) {
		f := strings.Fields(line)
		if len(f) < 10 || f[3] != wanted {
			continue
		}
		addr, ok := parseAddr(f[1])
		if !ok {
			continue
		}
		out = append(out, Socket{
			Protocol: protocol, LocalAddr: addr.Addr().String(), LocalPort: int(addr.Port()),
			RemoteAddr: "*", State: state, inode: f[9],
		})
	}
	return out
}

// parseAddr reads an address like 0100007F:1F90: words of the address in the
// machine's byte order (little-endian on all we run on), the port in hex.
func parseAddr(s string) (netip.AddrPort, bool) {
	host, port, ok := strings.Cut(s, ":")
	raw, err := hex.DecodeString(host)
	n, portErr := strconv.ParseUint(port, 16, 16)
	if !ok || err != nil || portErr != nil || len(raw)%4 != 0 {
		return netip.AddrPort{}, false
	}
	for i := 0; i < len(raw); i += 4 {
		slices.Reverse(raw[i : i+4])
	}
	addr, ok := netip.AddrFromSlice(raw)
	return netip.AddrPortFrom(addr.Unmap(), uint16(n)), ok
}

type member struct {
	pid, parent, group int
	name               string
}

// family lists the process pid, its descendants and the members of its group.
func family(pid int) []member {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil
	}
	var all []member
	for _, e := range entries {
		n, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		if b, err := os.ReadFile(procPath(n, "stat")); err == nil {
			if m, ok := parseStat(string(b)); ok {
				all = append(all, m)
			}
		}
	}
	in := map[int]bool{pid: true}
	for grown := true; grown; {
		grown = false
		for _, m := range all {
			if !in[m.pid] && (in[m.parent] || m.group == pid) {
				in[m.pid], grown = true, true
			}
		}
	}
	return slices.DeleteFunc(all, func(m member) bool { return !in[m.pid] })
}

// parseStat reads pid, name, parent and group from /proc/PID/stat. The name
// may hold spaces and parentheses.
func parseStat(s string) (member, bool) {
	open, end := strings.IndexByte(s, '('), strings.LastIndexByte(s, ')')
	if open < 0 || end < open {
		return member{}, false
	}
	f := strings.Fields(s[end+1:])
	if len(f) < 3 {
		return member{}, false
	}
	pid, err1 := strconv.Atoi(strings.TrimSpace(s[:open]))
	parent, err2 := strconv.Atoi(f[1])
	group, err3 := strconv.Atoi(f[2])
	return member{pid, parent, group, s[open+1 : end]}, err1 == nil && err2 == nil && err3 == nil
}
