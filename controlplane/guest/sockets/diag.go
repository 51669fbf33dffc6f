package sockets

import (
	"encoding/binary"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// listeningByDiag asks sock_diag(7) for listening TCP sockets only. Reading /proc/net/tcp
// also walks the host's whole table of connections, which takes milliseconds.
func listeningByDiag() (map[int]bool, error) {
	const (
		requestSize, statesAt = 56, 4 // struct inet_diag_req_v2
		portAt                = 4     // struct inet_diag_msg
	)
	conn, err := netlink.Dial(unix.NETLINK_SOCK_DIAG, nil)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	ports := map[int]bool{}
	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		request := make([]byte, requestSize)
		request[0], request[1] = family, unix.IPPROTO_TCP
		binary.NativeEndian.PutUint32(request[statesAt:], 1<<unix.BPF_TCP_LISTEN)
		replies, err := conn.Execute(netlink.Message{
			Header: netlink.Header{Type: unix.SOCK_DIAG_BY_FAMILY, Flags: netlink.Request | netlink.Dump}, Data: request,
		})
		if err != nil {
			return nil, err
		}
		for _, m := range replies {
			if m.Header.Type == unix.SOCK_DIAG_BY_FAMILY && len(m.Data) >= portAt+2 {
				ports[int(binary.BigEndian.Uint16(m.Data[portAt:]))] = true
			}
		}
	}
	return ports, nil
}
