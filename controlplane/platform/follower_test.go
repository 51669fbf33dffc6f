package platform

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/slots"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/agent"
	"agentdrive/controlplane/replica"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
)

// podHost is a servingHost whose workloads a follower reaches at one address.
type podHost struct {
	replicaHost
	address string
}

func (h podHost) Locate(id string) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	if _, runs := h.runs[id]; runs {
		return h.address
	}
	return ""
}

func servePod(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get("Upgrade") != "" {
		if c, err := websocket.Accept(w, r, nil); err == nil {
			conn := websocket.NetConn(context.Background(), c, websocket.MessageText)
			defer conn.Close()
			io.Copy(conn, conn)
		}
		return
	}
	n, _ := io.Copy(io.Discard, r.Body)
	w.Header().Set("Mcp-Session-Id", "s")
	fmt.Fprintf(w, "pod %s, %d bytes, %q", r.URL.EscapedPath(), n, r.Header.Get("Authorization")+r.Header.Get("Mcp-Session-Id"))
	if strings.HasSuffix(r.URL.Path, "/stream") {
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}
}

// cutOffRecords cannot tell the latest revision while down is set.
type cutOffRecords struct {
	kernel.Records
	down atomic.Bool
}

func (c *cutOffRecords) Now(ctx context.Context) (uint64, error) {
	if c.down.Load() {
		return 0, errors.New("no metadata server answers")
	}
	return c.Records.Now(ctx)
}

// replicaPair is an elected leader and a follower, which talk over TLS. Requests go to the follower.
type replicaPair struct {
	*modelSite
	host      *servingHost
	records   *cutOffRecords // the follower's
	forwarded atomic.Int64   // gateway requests
}

func newReplicaPair(t *testing.T) *replicaPair {
	t.Parallel()
	s := &replicaPair{modelSite: newModelSite(t), host: &servingHost{host: host{runs: map[string]node.Spec{}}}}
	c, ctx, clusterKey := s.config, t.Context(), trust.New()
	c.PreviewDomains, c.GatewayURL, c.TelemetryDir = []string{"preview.localhost"}, "http://gateway.localhost", t.TempDir()
	pods := podHost{replicaHost{s.host, t.TempDir()}, strings.TrimPrefix(s.serve(http.HandlerFunc(servePod)), "http://")}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	peer, err := net.Listen("tcp", "127.0.0.1:0")
	s.must(err)
	peer, err = rpc.ListenMutual(peer, clusterKey, clusterKey.Public())
	s.must(err)

	first := &replica.Election{Records: c.Records, Log: c.Log, Self: replica.Member{ID: "1", Address: peer.Addr().String(), Gateway: "same"}}
	_, err = first.Campaign(ctx)
	s.must(err)
	s.p, err = New(c, func(Host) (node.Agent, error) { return pods, nil })
	s.must(err)
	leader := replica.NewRouter(first, clusterKey)
	leader.ServeSlots(s.p.Slots())
	leader.Lead(s.p.api, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.forwarded.Add(1)
		s.p.front.ServeHTTP(w, r)
	}))
	peerServer := &http.Server{Handler: leader.Peer()}
	running.Go(func() { s.p.Run(ctx, Listeners{}) })
	running.Go(func() { peerServer.Serve(peer) })

	second := &replica.Election{Records: c.Records, Log: c.Log, Self: replica.Member{ID: "2"}}
	router := replica.NewRouter(second, clusterKey)
	s.records = &cutOffRecords{Records: c.Records}
	c.Records = s.records
	f, err := NewFollower(c, Leader{router.LeaderGateway(), router.LeaderSlots()},
		agent.NewRemote(func(_ context.Context, _, address string) (net.Conn, error) { return net.Dial("tcp", address) }))
	s.must(err)
	router.Follow("same", f)
	running.Go(func() { second.Campaign(ctx) })
	running.Go(func() {
		f.Run(ctx)
		peerServer.Close()
	})
	s.api, s.gateway = s.serve(router.API())+"/v0", s.serve(router.Gateway())
	s.create("/sandboxes", "box", "")
	return s
}

func (s *replicaPair) create(kind, name, more string) {
	s.Helper()
	s.want("200", "POST", kind, `{"metadata":{"name":%q},"spec":{"runtime":{"image":"blaxel/base-image"}%s}}`, name, more)
}

// field returns the first string of that name in the answer to a request.
func (s *replicaPair) field(name, method, path, body string) string {
	s.Helper()
	answer := s.send(method, path, body)
	_, rest, found := strings.Cut(answer, `"`+name+`":"`)
	if !found {
		s.Fatalf("no %s in %s", name, answer)
	}
	return rest[:strings.IndexByte(rest, '"')]
}

func (s *replicaPair) open(status int, host, path, session string) *http.Response {
	s.Helper()
	req, err := http.NewRequestWithContext(s.Context(), "GET", s.gateway+path, nil)
	s.must(err)
	req.Host, req.Header = host, http.Header{"Authorization": {"Bearer " + key}, "Mcp-Session-Id": {session}}
	res, err := http.DefaultClient.Do(req)
	s.must(err)
	if res.StatusCode != status {
		s.Fatalf("%s%s: status %d, want %d", host, path, res.StatusCode, status)
	}
	return res
}

func (s *replicaPair) wantCut(stream *http.Response) {
	s.Helper()
	if _, err := io.ReadAll(stream.Body); err == nil {
		s.Error("the stream ended normally")
	}
}

func (s *replicaPair) wantForwarded(n int64) {
	s.Helper()
	if got := s.forwarded.Load(); got != n {
		s.Errorf("the leader's gateway got %d requests, want %d", got, n)
	}
}

func (s *replicaPair) eventually(what string, holds func() bool) {
	s.Helper()
	for start := time.Now(); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Since(start) > time.Minute {
			s.Fatal("waited in vain for " + what)
		}
	}
}

func (s *replicaPair) instances(name string) (list []node.Spec) {
	s.host.mu.Lock()
	defer s.host.mu.Unlock()
	for _, spec := range s.host.runs {
		if spec.Name == name {
			list = append(list, spec)
		}
	}
	return list
}

func TestFollowerServesSandboxes(t *testing.T) {
	s := newReplicaPair(t)
	s.want(`200 pod /a%2Fb//c, 1048576 bytes, ""`, "PUT", "/w/sandboxes/box/a%2Fb//c", "%s", strings.Repeat("x", 1<<20))
	s.want("404 WORKLOAD_NOT_FOUND", "GET", "/w/sandboxes/absent/", "")
	s.want("200 started", "GET", "/w/sandboxes/box/drives/mount", "")
	s.want("200 pod", "GET", "/w/sandboxes/box/", "")
	s.await(`"requests":3,`, "/observability/metrics")

	socket, _, err := websocket.Dial(t.Context(), s.gateway+"/w/sandboxes/box/?token="+key, nil)
	s.must(err)
	defer socket.CloseNow()
	s.must(socket.Write(t.Context(), websocket.MessageText, []byte("echo")))
	if _, got, err := socket.Read(t.Context()); string(got) != "echo" {
		t.Errorf("the WebSocket sent %q: %v", got, err)
	}
	used := s.field("lastUsedAt", "GET", "/sandboxes/box", "")
	s.eventually("the leader to count an open connection as use", func() bool { return s.field("lastUsedAt", "GET", "/sandboxes/box", "") != used })

	member := s.memberKey()
	s.key = member
	s.want("200 pod", "GET", "/w/sandboxes/box/", "")
	s.key = key
	s.want("200", "DELETE", "/service_accounts/"+s.field("client_id", "GET", "/service_accounts", ""), "")
	s.key = member
	s.want("401", "GET", "/w/sandboxes/box/", "")
	s.key = key
	s.wantForwarded(1)

	s.records.down.Store(true)
	s.want("200 started", "GET", "/w/sandboxes/box/", "")
	s.records.down.Store(false)
	stream := s.open(200, "", "/w/sandboxes/box/stream", "")
	s.want("200", "DELETE", "/sandboxes/box", "")
	s.wantCut(stream)
	s.want("404", "GET", "/w/sandboxes/box/", "")
	s.wantForwarded(2)
}

func TestReplicasShareTheLimitOfASandbox(t *testing.T) {
	s := newReplicaPair(t)
	for range 1023 {
		_, err := s.p.sandboxes.Hold(t.Context(), slots.Target{Workspace: "w", Name: "box"})
		s.must(err)
	}
	atLeader := func() error {
		return s.p.sandboxes.Serve("w", "box", httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil))
	}
	last := s.open(200, "", "/w/sandboxes/box/stream", "")
	s.want("429 requests in flight", "GET", "/w/sandboxes/box/", "")
	if err := atLeader(); err == nil || !strings.Contains(api.PublicText(err), "requests in flight") {
		t.Errorf("at the leader: %v", err)
	}
	last.Body.Close()
	s.eventually("the slot's return", func() bool { return atLeader() == nil })
}

func TestFollowerServesPreviews(t *testing.T) {
	s := newReplicaPair(t)
	const previews = "/sandboxes/box/previews"
	s.want("200 pod", "GET", "/w/sandboxes/box/", "") // loads the routes
	u, err := url.Parse(s.field("url", "POST", previews, `{"metadata":{"name":"p"},"spec":{"port":3000,"public":false}}`))
	s.must(err)
	s.open(401, u.Host, "/", "")
	token := "?bl_preview_token=" + s.field("token", "POST", previews+"/p/tokens", `{"metadata":{"name":"t"},"spec":{}}`)
	if got, _ := io.ReadAll(s.open(200, u.Host, "/page"+token, "").Body); string(got) != `pod /port/3000/page, 0 bytes, ""` {
		t.Errorf("the preview answers %s", got)
	}
	stream := s.open(200, u.Host, "/stream"+token, "")
	s.want("200", "DELETE", previews+"/p/tokens/t", "")
	s.wantCut(stream)
	s.open(401, u.Host, "/"+token, "")
	s.want("200", "DELETE", previews+"/p", "")
	s.open(404, u.Host, "/", "")
	s.wantForwarded(0)
}

func TestFollowerServesAgentsAndFunctions(t *testing.T) {
	s := newReplicaPair(t)
	s.want("404 ROUTE_NOT_FOUND", "GET", "/w/hook", "")
	s.create("/agents", "a", `,"public":true,"triggers":[{"type":"http","configuration":{"path":"hook"}}]`)
	s.want("200 pod /port/1338/x, 2 bytes", "POST", "/w/hook/x", "{}") // waits for the first instance
	s.await("POST agents/a", "/observability/traces")
	s.await(`"status":"DEPLOYED"`, "/agents/a")
	s.key = ""
	s.want("200 pod", "GET", "/w/agents/a", "")
	s.key = key
	for range 9 {
		s.open(200, "", "/w/agents/a/stream", "")
	}
	s.eventually("a second instance", func() bool { return len(s.instances("a")) > 1 })

	s.create("/functions", "f", "")
	session := s.open(200, "", "/w/functions/f/mcp", "").Header.Get("Mcp-Session-Id")
	if got, _ := io.ReadAll(s.open(200, "", "/w/functions/f/mcp", session).Body); session == "s" || !strings.HasSuffix(string(got), `"s"`) {
		t.Errorf("in session %s: %s", session, got)
	}
	s.open(404, "", "/w/functions/f/mcp", "gone.s")

	for _, e := range s.instances("a")[0].Env {
		if token, ok := strings.CutPrefix(e.Value, "Authorization=Bearer%20"); ok {
			s.key = token
		}
	}
	s.want("200 pod", "GET", "/w/functions/f", "")
	s.want("403", "GET", "/w/sandboxes/box/", "")
	s.key = key
	s.want("200", "PUT", "/agents/a", `{"spec":{"public":false}}`)
	s.key = ""
	s.want("401", "GET", "/w/agents/a", "")
	s.wantForwarded(0)
	s.key = key
	s.want("20", "POST", "/w/agents/a?async=true", "{}")
	s.want("404 not found", "GET", "/w/jobs/absent/executions", "")
	s.wantForwarded(2)
}

func TestFollowerServesModels(t *testing.T) {
	s := newReplicaPair(t)
	s.limit("p", 30)
	s.model("m", "small", `,"policies":["p"]`)
	for _, total := range []string{"20", "40"} {
		s.want("200 Hello world", "POST", "/w/models/m", `{"max_tokens":1}`)
		s.await(`"total":`+total+`,"reserved":0`, "/policies/p/usages")
	}
	s.want("429 POLICY_VIOLATION", "POST", "/w/models/m", "{}")
	s.await("12 input and 8 output tokens", "/observability/log-records")
	s.want("200", "PUT", "/models/m", `{"spec":{"enabled":false,"policies":[]}}`)
	s.want("404 is disabled", "POST", "/w/models/m", "{}")
	s.wantForwarded(0)
}
