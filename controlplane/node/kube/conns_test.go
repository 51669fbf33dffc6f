package kube

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testnet"
)

// execute sends a request that the transport does not repeat, as `sandbox exec` does.
func execute(ctx context.Context, b *Backend, id string) *httptest.ResponseRecorder {
	answer := httptest.NewRecorder()
	b.ServeSandbox(id, answer, httptest.NewRequestWithContext(ctx, "POST", "/process", strings.NewReader("{}")))
	return answer
}

// loseNode leaves b with a pooled connection to a pod that no longer answers.
func (c *cluster) loseNode(b *Backend, id string) {
	execute(c.Context(), b, id)
	c.eventually("a pooled connection", func() (found bool) {
		for conn, state := range c.conns.Range {
			if state == http.StateIdle {
				check(c.T, testnet.Vanish(conn.(*tls.Conn).NetConn().(*net.TCPConn)))
				found = true
			}
		}
		return found
	})
}

func TestConnectionsEndWithTheirPod(t *testing.T) {
	need.Network(t) // some kernels require CAP_NET_ADMIN for testnet.Vanish
	for name, remove := range map[string]func(*apiServer, string){"watched": (*apiServer).remove, "listed": (*apiServer).removeUnseen} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t)
			b, _ := c.elect()
			c.start(b, workload("box"))
			c.loseNode(b, "box")
			remove(c.api, "box")
			c.awaitState(b, "box", "", "")
			c.start(b, workload("box"))

			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			if answer := execute(ctx, b, "box"); answer.Body.String() != "box" {
				t.Errorf("the request did not reach the new pod: %d %s", answer.Code, answer.Body)
			}
		})
	}
}
