package cli

import (
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"agentdrive/cmd/internal/cluster"
)

var hostName = regexp.MustCompile(`^[\w.-]*$`)

// validAddress reports whether addr is HOST:PORT. The host may be empty.
func validAddress(addr string) bool {
	host, port, err := net.SplitHostPort(addr)
	if err != nil || port == "" {
		return false
	}
	if _, err := net.LookupPort("tcp", port); err != nil {
		return false
	}
	_, err = netip.ParseAddr(host)
	return err == nil || hostName.MatchString(host)
}

// ParseServerList parses comma-separated HOST:PORT or ID=HOST:PORT entries. An
// entry without an ID gets ID 0. source names the flag or variable in errors.
func ParseServerList(source, text string) ([]cluster.Peer, error) {
	var peers []cluster.Peer
	for entry := range strings.SplitSeq(text, ",") {
		peer, validID := cluster.Peer{Address: strings.TrimSpace(entry)}, true
		if number, addr, ok := strings.Cut(entry, "="); ok {
			id, err := strconv.ParseUint(strings.TrimSpace(number), 10, 32)
			peer, validID = cluster.Peer{ID: uint32(id), Address: strings.TrimSpace(addr)}, err == nil && id > 0
		}
		if !validID || !validAddress(peer.Address) {
			return nil, Usage("%s contains %q, but each entry must be HOST:PORT or ID=HOST:PORT", source, entry).
				WithHint("for example 1=ms1:7001,2=ms2:7001,3=ms3:7001")
		}
		if peer.ID != 0 && slices.ContainsFunc(peers, func(p cluster.Peer) bool { return p.ID == peer.ID }) {
			return nil, Usage("%s lists ID %d twice", source, peer.ID)
		}
		peers = append(peers, peer)
	}
	return peers, nil
}
