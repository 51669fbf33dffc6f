package fuseclient

import (
	"testing"

	"agentdrive/fuseclient/proxy"
	"agentdrive/metaserver/meta"
)

func TestServersOnHost(t *testing.T) {
	const near, far = "127.0.0.1:1", "203.0.113.9:1" // nothing is sent to them
	for _, c := range []struct {
		proxy, meta, chunk string
		want               bool
	}{
		{"", near, "[::1]:1", true}, {"", near, "unix:/s", true}, {"", near, far, false}, {"", far, near, false},
		{"vsock:2:1", near, near, true}, {"unix:/p", near, far, false}, {far, near, near, false},
	} {
		cfg := LinkConfig{Servers: []string{c.meta}}
		if c.proxy != "" {
			var err error
			if cfg.Network, err = proxy.NewNetwork(c.proxy); err != nil {
				t.Fatal(err)
			}
		}
		if got := cfg.serversOnHost(t.Context(), &meta.MapReply{ChunkServers: []meta.ServerInfo{{Address: c.chunk}}}); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
