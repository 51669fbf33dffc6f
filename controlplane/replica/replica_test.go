package replica

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
)

func election(records kernel.Records, id, site string, ttl time.Duration) *Election {
	return &Election{Records: records, Self: Member{ID: id, Site: site, Host: "host-" + id}, TTL: ttl, Log: slog.New(slog.DiscardHandler)}
}

// campaign returns nil if e is not elected in time.
func campaign(t *testing.T, e *Election, limit time.Duration) *Term {
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	term, _ := e.Campaign(ctx)
	return term
}

func TestTakeoverFencesTheOldLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		records := kernel.NewMemory()
		first := campaign(t, election(records, "a", "k", DefaultTTL), time.Second)
		holding, pause := context.WithCancel(t.Context())
		go first.Hold(holding)
		b := election(records, "b", "k", DefaultTTL)
		if campaign(t, b, time.Minute) != nil {
			t.Fatal("a leader that renews its term was replaced")
		}
		revision, err := first.Records().Put(t.Context(), "x", []byte("1"), 0)
		if err != nil {
			t.Fatal(err)
		}
		pause()
		second := campaign(t, b, 4*time.Second)
		if second == nil || second.Number != first.Number+1 {
			t.Fatalf("after the leader stopped: %+v", second)
		}
		_, err = first.Records().Put(t.Context(), "x", []byte("2"), revision)
		for _, err := range []error{err, first.Records().Delete(t.Context(), "x", revision), first.Check(t.Context()), first.Hold(t.Context())} {
			if !errs.Is(err, errs.NotLeader) {
				t.Errorf("the old leader got %v", err)
			}
		}
		second.Resign()
		if campaign(t, election(records, "c", "k", DefaultTTL), time.Millisecond) == nil || second.Check(t.Context()) == nil {
			t.Error("a resignation did not hand over at once")
		}
	})
}

func TestStalledReplicasDoNotLead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		records := kernel.NewMemory()
		a, b := election(records, "a", "k", DefaultTTL), election(records, "b", "k", DefaultTTL)
		a.Stalled, b.Stalled = func() bool { return true }, func() bool { return true }
		first, ended := campaign(t, a, time.Second), make(chan error)
		go func() { ended <- first.Hold(t.Context()) }()
		if campaign(t, b, time.Minute) != nil {
			t.Error("a stalled replica was elected")
		}
		if campaign(t, election(records, "c", "k", DefaultTTL), 4*time.Second) == nil {
			t.Fatal("the stalled leader was not replaced")
		}
		if err := <-ended; !errs.Is(err, errs.NotLeader) {
			t.Errorf("the stalled leader got %v", err)
		}
	})
}

func TestAnySiteLeadsARestoredCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		records := kernel.NewMemory()
		original := campaign(t, election(records, "a", "a", 0), time.Second)
		if err := Vacate(t.Context(), records); err != nil {
			t.Fatal(err)
		}
		if next := campaign(t, election(records, "b", "b", 0), time.Millisecond); next == nil || next.Number <= original.Number {
			t.Fatalf("the term after %d is %+v", original.Number, next)
		}
		if campaign(t, election(records, "c", "c", 0), time.Minute) != nil {
			t.Error("a second site was elected")
		}
	})
}

func TestHandOverElectsOnlyItsReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		records := kernel.NewMemory()
		old := campaign(t, election(records, "a", "a", 0), time.Second)
		handed := make(chan error)
		go func() { handed <- HandOver(t.Context(), records, "b", "b") }()
		if campaign(t, election(records, "c", "c", 0), time.Minute) != nil || !errs.Is(old.Check(t.Context()), errs.NotLeader) {
			t.Fatal("another replica leads")
		}
		next := campaign(t, election(records, "b", "b", 0), time.Millisecond)
		if err := <-handed; next == nil || err != nil {
			t.Fatal(next, err)
		}
		if err := errors.Join(HandOver(t.Context(), records, "b", "b"), next.Check(t.Context())); err != nil {
			t.Errorf("a repeated handover: %v", err)
		}
	})
}

func TestAnotherSiteLeadsOnlyOnRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		records := kernel.NewMemory()
		campaign(t, election(records, "a", "a", 0), time.Second)
		other := election(records, "b", "b", 0)
		if campaign(t, other, time.Minute) != nil || campaign(t, election(records, "c", "k", DefaultTTL), time.Minute) != nil {
			t.Fatal("a replica that cannot see the workloads was elected")
		}
		restarted := campaign(t, election(records, "a", "a", 0), time.Millisecond)
		if restarted == nil {
			t.Fatal("a restarted leader had to wait")
		}
		held := make(chan error)
		go func() { held <- restarted.Hold(t.Context()) }()
		before, _ := records.Now(t.Context())
		time.Sleep(time.Minute)
		if now, _ := records.Now(t.Context()); now != before {
			t.Error("an idle single control plane wrote records")
		}
		other.TakeOver = true
		if campaign(t, other, time.Second) == nil {
			t.Fatal("no takeover on request")
		}
		if err := <-held; !errs.Is(err, errs.NotLeader) {
			t.Errorf("the old leader got %v", err)
		}
	})
}

// serve starts a replica's listeners. Its services answer with its ID and what they saw.
func serve(t *testing.T, e *Election, key *trust.Key) (public, peer *httptest.Server) {
	r := NewRouter(e, key)
	peer = httptest.NewUnstartedServer(r.Peer())
	e.Self.Address = peer.Listener.Addr().String()
	var err error
	if peer.Listener, err = rpc.ListenMutual(peer.Listener, key, key.Public()); err != nil {
		t.Fatal(err)
	}
	peer.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug)
	peer.Start()
	public = httptest.NewServer(r.Gateway())
	t.Cleanup(peer.Close)
	t.Cleanup(public.Close)
	r.local = map[string]http.Handler{"gateway": http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		body, _ := io.ReadAll(req.Body)
		fmt.Fprint(w, e.Self.ID, " ", req.Host, req.RequestURI, " ", string(body), " ", req.TLS != nil, req.Header.Get(listenerHeader))
	})}
	close(r.leading)
	return public, peer
}

func TestRequestsWaitForTheNextLeader(t *testing.T) {
	records, key := kernel.NewMemory(), trust.New()
	a, b := election(records, "a", "k", time.Hour), election(records, "b", "k", 300*time.Millisecond)
	_, peerA := serve(t, a, key)
	publicB, _ := serve(t, b, key)
	campaign(t, a, time.Minute)
	b.observe(a.Leader())
	expect := func(leader string) {
		t.Helper()
		req, _ := http.NewRequest(http.MethodPost, publicB.URL+"/a%2Fb?x=1;y", strings.NewReader("body"))
		req.Host, req.Close = "p.example.org", true
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		if got, _ := io.ReadAll(res.Body); string(got) != leader+" p.example.org/a%2Fb?x=1;y body false" {
			t.Errorf("got %q from leader %s", got, leader)
		}
	}
	peerA.Config.SetKeepAlivesEnabled(false)
	expect("a")

	stranger := http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
		return rpc.DialMutual(ctx, addr, trust.New(), key.Public())
	}}}
	if res, err := stranger.Get(peerA.URL); err == nil {
		t.Errorf("a peer with another key got %s", res.Status)
	}

	peerA.Close()
	go b.Campaign(t.Context())
	expect("b")
}
