package agent

import (
	"context"
	"encoding/hex"
	"net"
	"net/http"
	"strings"

	"agentdrive/controlplane/node"
)

type remote struct{ proxy *proxy }

// NewRemote returns a node.Remote that connects with dial.
func NewRemote(dial func(ctx context.Context, id, address string) (net.Conn, error)) node.Remote {
	return remote{newProxy(func(ctx context.Context, host string) (net.Conn, error) {
		encoded, id, _ := strings.Cut(host, ".")
		address, err := hex.DecodeString(encoded)
		if err != nil {
			return nil, err
		}
		return dial(ctx, id, string(address))
	})}
}

func (remote) Passes(r *http.Request) bool {
	_, mounts := belowDrives(r)
	return !mounts && !isWatch(r)
}

// Serve pools connections by address too, because a lost node resets none.
func (x remote) Serve(id, address string, w http.ResponseWriter, r *http.Request) {
	x.proxy.serve(hex.EncodeToString([]byte(address))+"."+id, w, r)
}
