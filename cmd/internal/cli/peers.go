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

// parseServerList parses comma-separated HOST:PORT or ID=HOST:PORT entries. An
// entry without an ID gets ID 0. source names the flag or variable in errors.
func parseServerList(source, text string) ([]cluster.Peer, error) {
	var peers []cluster.Peer
	for entry := range strings.SplitSeq(text, ",") {
		peer, validID := cluster.Peer{Address: strings.TrimSpace(entry)}, true
		if number, addr, ok := strings.Cut(entry, "="); ok {
			id, err := strconv.ParseUint(strings.TrimSpace(number), 10, 32)
			peer, validID = cluster.Peer{ID: uint32(id), Address: strings.TrimSpace(addr)}, err == nil && id > 0
		}
		if !validID || !validAddress(peer.Address) {
			return nil, usage("%s contains %q, but each entry must be HOST:PORT or ID=HOST:PORT", source, entry).
				WithHint("for example 1=ms1:7001,2=ms2:7001,3=ms3:7001")
		}
		if peer.ID != 0 && slices.ContainsFunc(peers, func(p cluster.Peer) bool { return p.ID == peer.ID }) {
			return nil, usage("%s lists ID %d twice", source, peer.ID)
		}
		peers = append(peers, peer)
	}
	return peers, nil
}

// metaPeers parses the --peers of the metadata server with the given ID and
// listen address. A list without IDs is numbered by position, from 1.
func metaPeers(text string, self uint32, listen string) ([]cluster.Peer, error) {
	const hint = "pass the same list to every server, for example --peers 1=ms1:7001,2=ms2:7001,3=ms3:7001"
	if text == "" {
		return nil, usage("a metadata server needs --peers, the list of all metadata servers").WithHint(hint)
	}
	peers, err := parseServerList("--peers", text)
	if err != nil {
		return nil, err
	}
	byPosition := peers[0].ID == 0
	for i, peer := range peers {
		switch {
		case byPosition != (peer.ID == 0):
			return nil, usage("--peers must give an ID for every server or for none").WithHint(hint)
		case slices.ContainsFunc(peers[:i], func(p cluster.Peer) bool { return p.Address == peer.Address }):
			return nil, usage("--peers lists %s twice", peer.Address).WithHint(hint)
		case byPosition && peer.Address == listen && uint32(i+1) != self:
			return nil, usage("--id is %d, but %s is entry %d of --peers", self, listen, i+1).WithHint(hint)
		case byPosition:
			peers[i].ID = uint32(i + 1)
		}
	}
	if !slices.ContainsFunc(peers, func(p cluster.Peer) bool { return p.ID == self }) {
		return nil, usage("--peers does not name this server (ID %d)", self).WithHint(hint)
	}
	return peers, nil
}
