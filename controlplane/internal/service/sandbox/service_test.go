package sandbox

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

func TestCreateUseDelete(t *testing.T) {
	h := newHost()
	p := newPlane(t, h)
	in := named("s1")
	in.Metadata.Labels = map[string]string{"env": "dev"}
	in.Spec.Region = "us-was-1"
	in.Spec.Runtime = &Runtime{
		Memory: 2048, Envs: []Env{
			{Name: "A", Value: "1"}, {Name: "B", Value: "x", Secret: true},
		}, Ports: []Port{{Target: 3000, Protocol: "HTTP"}, {Target: 8080}},
	}
	out := p.make(in)
	if out.Status != Deployed || out.Metadata.URL != "http://gw/ws/sandboxes/s1" || out.Spec.Region != "us-was-1" ||
		!reflect.DeepEqual(out.Spec.Runtime.Envs, in.Spec.Runtime.Envs) || !reflect.DeepEqual(out.Spec.Runtime.Ports, in.Spec.Runtime.Ports) ||
		out.Spec.Runtime.Image != defaultImage || out.ExpiresIn != nil || out.Metadata.CreatedBy != "ann@x" {
		t.Fatalf("%+v", out)
	}
	spec := h.only(t)
	if spec.MemoryMiB != 2048 || spec.Name != "s1" || !hasEnv(spec, "B", "x") || !hasEnv(spec, "BL_WORKSPACE", "ws") {
		t.Fatalf("%+v", spec)
	}
	if got := p.see("s1").Spec.Runtime.Envs[1].Value; got != mask {
		t.Errorf("a secret is shown as %q", got)
	}

	rec := httptest.NewRecorder()
	if err := p.Serve("ws", "s1", rec, httptest.NewRequest(http.MethodGet, "/health", nil)); err != nil || rec.Body.String() != spec.ID {
		t.Fatalf("%v %s", err, rec.Body)
	}
	if err := p.Serve("ws", "s2", rec, httptest.NewRequest(http.MethodGet, "/", nil)); !errs.Is(err, errs.NotExist) {
		t.Errorf("an unknown sandbox: %v", err)
	}

	if out, err := p.call(p.delete, "s1", nil, ""); err != nil || out.Status != Deleting {
		t.Fatalf("%+v %v", out, err)
	}
	if _, err := p.call(p.read, "s1", nil, ""); kindOf(err) != errs.NotExist || h.count() != 0 {
		t.Fatalf("after the deletion: %v, %d run", err, h.count())
	}
	if _, err := p.call(p.delete, "s1", nil, ""); kindOf(err) != errs.NotExist {
		t.Errorf("a second deletion: %v", err)
	}
	if out := p.make(&Sandbox{}); !strings.HasPrefix(out.Metadata.Name, "sandbox-") {
		t.Errorf("without a name: %+v", out)
	}
}

func hasEnv(s node.Spec, name, value string) bool {
	for _, e := range s.Env {
		if e.Name == name {
			return e.Value == value
		}
	}
	return false
}

func TestRefusedCreations(t *testing.T) {
	h := newHost()
	p := newPlane(t, h)
	p.make(named("taken"))
	off := false
	for what, c := range map[string]struct {
		in     *Sandbox
		status int
		code   string
	}{
		"name taken":      {named("taken"), 409, codeExists},
		"name":            {named("No_good"), 400, codeInvalid},
		"long name":       {named(strings.Repeat("a", 50)), 400, codeInvalid},
		"image":           {with("a", Spec{Runtime: &Runtime{Image: "none:1"}}), 400, codeImage},
		"region":          {with("a", Spec{Region: "mars"}), 400, codeInvalid},
		"memory":          {with("a", Spec{Runtime: &Runtime{Memory: 3}}), 400, codeInvalid},
		"port":            {with("a", Spec{Runtime: &Runtime{Ports: []Port{{Target: 65536}}}}), 400, codeInvalid},
		"variable":        {with("a", Spec{Runtime: &Runtime{Envs: []Env{{Name: "A=B"}}}}), 400, codeInvalid},
		"ttl":             {with("a", Spec{Runtime: &Runtime{TTL: "1y"}}), 400, codeInvalid},
		"expires":         {with("a", Spec{Runtime: &Runtime{Expires: "soon"}}), 400, codeInvalid},
		"past":            {with("a", Spec{Runtime: &Runtime{Expires: "2020-01-01"}}), 400, codeInvalid},
		"policy":          {with("a", Spec{Lifecycle: &Lifecycle{ExpirationPolicies: []Policy{{Type: "x", Value: "1h"}}}}), 400, codeInvalid},
		"off":             {with("a", Spec{Enabled: &off}), 501, "NOT_IMPLEMENTED"},
		"volumes":         {with("a", Spec{Volumes: []any{map[string]any{"name": "v", "mountPath": "/data"}}}), 501, "NOT_IMPLEMENTED"},
		"rules of a net":  {with("a", Spec{Network: map[string]any{"proxy": map[string]any{"bypass": []any{"x"}}}}), 501, "NOT_IMPLEMENTED"},
		"extra arguments": {with("a", Spec{Runtime: &Runtime{ExtraArgs: ExtraArgs{"nfs": "enabled"}}}), 400, codeInvalid},
		"their values":    {with("a", Spec{Runtime: &Runtime{ExtraArgs: ExtraArgs{"tun": "yes"}}}), 400, codeInvalid},
	} {
		_, err := p.call(p.create, "", c.in, "")
		var problem *api.Problem
		if !errors.As(err, &problem) || problem.Status != c.status || problem.Code != c.code || problem.Fields["status_code"] != c.status {
			t.Errorf("%s: %+v", what, err)
		}
	}
	if h.count() != 1 {
		t.Errorf("%d sandboxes run", h.count())
	}
	if _, err := p.call(p.read, "a", nil, ""); kindOf(err) != errs.NotExist {
		t.Errorf("something remains: %v", err)
	}
}

func with(name string, spec Spec) *Sandbox {
	s := named(name)
	s.Spec = spec
	return s
}

func TestWhatDoesNotStartLeavesNothing(t *testing.T) {
	h := newHost()
	h.starting = func(context.Context, node.Spec) error { return errs.E("", errs.NoSpace, "no room", nil) }
	p := newPlane(t, h)
	_, err := p.call(p.create, "", named("s1"), "")
	if err == nil || !strings.Contains(err.Error(), "no room") {
		t.Fatalf("%v", err)
	}
	if _, err := p.call(p.read, "s1", nil, ""); kindOf(err) != errs.NotExist || h.count() != 0 {
		t.Errorf("%v, %d run", err, h.count())
	}
}

func TestManyWantOneSandbox(t *testing.T) {
	h := newHost()
	p := newPlane(t, h)
	var wg sync.WaitGroup
	for range 20 {
		wg.Go(func() {
			out, err := p.call(p.create, "", named("one"), "createIfNotExist=true")
			if err != nil || out.Status != Deployed {
				t.Errorf("%v %+v", err, out)
			}
		})
	}
	wg.Wait()
	h.only(t)
	if h.starts != 1 {
		t.Errorf("%d starts", h.starts)
	}
}

func TestCreationRacesDeletion(t *testing.T) {
	h := newHost()
	p := newPlane(t, h)
	for range 20 {
		if _, err := p.call(p.create, "", named("one"), "createIfNotExist=true"); err != nil {
			t.Fatal(err)
		}
		var wg sync.WaitGroup
		wg.Go(func() {
			if _, err := p.call(p.delete, "one", nil, ""); err != nil && kindOf(err) != errs.NotExist {
				t.Errorf("delete: %v", err)
			}
		})
		wg.Go(func() {
			if _, err := p.call(p.create, "", named("one"), "createIfNotExist=true"); err != nil {
				t.Errorf("create: %v", err)
			}
		})
		wg.Wait()
	}
}

func TestUpdate(t *testing.T) {
	h := newHost()
	p := newPlane(t, h)
	in := with("s1", Spec{Runtime: &Runtime{Envs: []Env{{Name: "A", Value: "1"}, {Name: "B", Value: "x", Secret: true}}, TTL: "1h"}})
	in.Metadata.ExternalID = "ext-1"
	p.make(in)
	first := h.only(t).ID

	// Clients send back what they got, secrets masked, with one thing changed.
	seen := p.see("s1")
	if *seen.ExpiresIn < 3500 || *seen.ExpiresIn > 3600 {
		t.Errorf("expires in %d", *seen.ExpiresIn)
	}
	seen.Metadata.Labels, seen.Metadata.ExternalID, seen.Spec.Runtime.TTL = map[string]string{"a": "b"}, "", ""
	out, err := p.call(p.update, "s1", &seen, "")
	if err != nil || out.ExpiresIn != nil || out.Metadata.Labels["a"] != "b" || out.Metadata.ExternalID != "ext-1" {
		t.Fatalf("%+v %v", out, err)
	}
	if h.only(t).ID != first || p.relabeled != 1 {
		t.Errorf("labels made it anew, or nobody was told of them")
	}

	seen.Spec.Runtime.Envs[0].Value = "2"
	if _, err := p.call(p.update, "s1", &seen, ""); err != nil {
		t.Fatal(err)
	}
	now := h.only(t)
	if now.ID == first || !hasEnv(now, "A", "2") || !hasEnv(now, "B", "x") {
		t.Errorf("after another environment: %+v", now)
	}
	if _, err := p.call(p.update, "s2", named("s2"), ""); kindOf(err) != errs.NotExist {
		t.Errorf("an unknown one: %v", err)
	}
}

// A sandbox that is made anew takes the place of the one before, whose drives it
// gets, also when that succeeds only after another change.
func TestMadeAnewWithItsDrives(t *testing.T) {
	h := newHost()
	p := newPlane(t, h)
	seen := p.make(named("s1"))
	first := h.only(t).ID
	h.mu.Lock()
	h.starting = func(_ context.Context, s node.Spec) error {
		if hasEnv(s, "A", "bad") {
			return errs.E("", errs.Invalid, "it cannot start", nil)
		}
		if _, err := p.Find(context.Background(), s); err != nil {
			t.Errorf("while it starts nobody knows it: %v", err)
		}
		if err := p.Tell(context.Background(), s, "a drive is lost"); err != nil {
			t.Errorf("while it starts nothing can be told of it: %v", err)
		}
		h.mu.Lock()
		defer h.mu.Unlock()
		if s.Replaces != first || !h.suspended[first] {
			t.Errorf("%+v does not take the place of %s; suspended are %v", s, first, h.suspended)
		}
		return nil
	}
	h.mu.Unlock()
	for _, value := range []string{"bad", "good"} {
		seen.Spec.Runtime.Envs = []Env{{Name: "A", Value: value}}
		if _, err := p.call(p.update, "s1", &seen, ""); err != nil {
			t.Fatal(err)
		}
	}
	h.only(t)
	if out := p.see("s1"); !slices.ContainsFunc(out.Events, func(e object.Event) bool { return e.Message == "a drive is lost" }) {
		t.Errorf("%+v", out.Events)
	}
	if _, err := p.call(p.delete, "s1", nil, ""); err != nil || len(h.suspended) != 0 {
		t.Errorf("after its end %v are remembered: %v", h.suspended, err)
	}
}

func TestExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost()
		p := newPlane(t, h)
		policy := func(kind, value string) Spec {
			return Spec{Lifecycle: &Lifecycle{ExpirationPolicies: []Policy{{Type: maxAge, Value: "1d"}, {Type: kind, Value: value, Action: "delete"}}}}
		}
		for name, spec := range map[string]Spec{
			"ttl":     {Runtime: &Runtime{TTL: "1s"}},
			"expires": {Runtime: &Runtime{Expires: time.Now().Add(time.Second).Format(time.RFC3339Nano)}},
			"age":     policy(maxAge, "1s"),
			"idle":    policy(idle, "1s"),
			"date":    policy(date, time.Now().Add(time.Second).Format(time.RFC3339Nano)),
		} {
			p.make(with(name, spec))
		}
		for _, name := range []string{"ttl", "expires", "age", "idle", "date"} {
			until(t, name+" ends", func() bool { return p.see(name).Status == Terminated })
			if out := p.see(name); out.ExpiresIn != nil || out.Events[len(out.Events)-1].Type != "expiration" {
				t.Errorf("%+v", out)
			}
		}
		if h.count() != 0 {
			t.Errorf("%d run still", h.count())
		}
		p.make(with("ttl", Spec{Lifecycle: &Lifecycle{TerminatedRetention: "1s", ExpirationPolicies: []Policy{{Type: maxAge, Value: "1s"}}}}))
		until(t, "the record goes", func() bool { _, err := p.call(p.read, "ttl", nil, ""); return kindOf(err) == errs.NotExist })
	})
}

// An update may end a sandbox; nobody waits for the rest of it.
func TestUpdateEnds(t *testing.T) {
	p := newPlane(t, newHost())
	p.make(named("a"))
	change := with("a", Spec{Runtime: &Runtime{Memory: 512, Expires: "2020-01-01"}})
	change.Metadata.Labels = map[string]string{"new": "label"}
	if out, err := p.call(p.update, "a", change, ""); err != nil || out.Status != Terminated {
		t.Errorf("%+v, %v", out, err)
	}
}

func TestNestingIsFixed(t *testing.T) {
	h := newHost()
	p := newPlane(t, h)
	labeled := func(labels map[string]string) *Sandbox {
		s := with("a", Spec{})
		s.Metadata.Labels = labels
		return s
	}
	p.make(labeled(map[string]string{node.NestedLabel: "TRUE"}))
	if s := h.only(t); !s.Nested() {
		t.Errorf("the host was asked for %+v", s)
	}
	for _, labels := range []map[string]string{{node.NestedLabel: "false"}, {node.NestedLabel: "maybe"}, {"other": "label"}} {
		if _, err := p.call(p.update, "a", labeled(labels), ""); err == nil || !strings.Contains(err.Error(), node.NestedLabel) {
			t.Errorf("an update with %v: %v", labels, err)
		}
	}
	for _, labels := range []map[string]string{nil, {node.NestedLabel: "1", "other": "label"}} {
		if _, err := p.call(p.update, "a", labeled(labels), ""); err != nil {
			t.Errorf("an update with %v: %v", labels, err)
		}
	}
}

func TestExtraArgsAreFixed(t *testing.T) {
	h := newHost()
	p := newPlane(t, h)
	extra := func(x ExtraArgs) *Sandbox { return with("a", Spec{Runtime: &Runtime{ExtraArgs: x}}) }
	p.make(extra(ExtraArgs{"iptables": "enabled"}))
	if s := h.only(t); !s.NetAdmin || s.Tun {
		t.Errorf("the host was asked for %+v", s)
	}
	for _, x := range []ExtraArgs{{"iptables": "disabled"}, {"tun": "enabled"}} {
		if _, err := p.call(p.update, "a", extra(x), ""); err == nil {
			t.Errorf("changed to %v", x)
		}
	}
	for _, x := range []ExtraArgs{nil, {"iptables": "enabled", "nfs": "disabled"}} {
		if out, err := p.call(p.update, "a", extra(x), ""); err != nil || !out.Spec.Runtime.ExtraArgs.enabled("iptables") {
			t.Errorf("after an update with %v: %+v, %v", x, out, err)
		}
	}
}

// Who asks while an expired sandbox is being ended is not told that it runs.
func TestOverdueIsNotShownRunning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost()
		begun := make(chan struct{})
		h.deleting = sync.OnceFunc(func() {
			close(begun)
			time.Sleep(200 * time.Millisecond) // the fault: a busy host
		})
		p := newPlane(t, h)
		p.make(with("a", Spec{Runtime: &Runtime{TTL: "1s"}}))
		<-begun
		if got := p.see("a").Status; got != Terminated {
			t.Errorf("status %s", got)
		}
	})
}

func TestLongestLifetime(t *testing.T) {
	p := newPlane(t, newHost())
	p.Longest = time.Hour // nothing is there yet
	for ttl, want := range map[string]int{"": 3600, "2h": 3600, "30m": 1800} {
		out := p.make(with("s"+ttl, Spec{Runtime: &Runtime{TTL: ttl}}))
		if out.ExpiresIn == nil || *out.ExpiresIn > want || *out.ExpiresIn < want-60 {
			t.Errorf("with a ttl of %q it ends in %v seconds, not %d", ttl, out.ExpiresIn, want)
		}
	}
}

// A process that keeps its sandbox is use of it, until it ends.
func TestProcessKeepsAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost()
		ended := time.Now().Add(3 * time.Second)
		h.kept = ended
		p := newPlane(t, h)
		p.make(with("s1", Spec{Lifecycle: &Lifecycle{ExpirationPolicies: []Policy{{Type: idle, Value: "1s"}}}}))
		until(t, "it ends", func() bool { return p.see("s1").Status == Terminated })
		if now := time.Now(); now.Before(ended.Add(time.Second)) {
			t.Errorf("it ended %v too early", ended.Add(time.Second).Sub(now))
		}
	})
}

// A sandbox that does not say whether it is in use lives no longer than the other
// policies allow.
func TestNonsenseKeepsNothingAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost()
		h.mad = true
		p := newPlane(t, h)
		begin := time.Now()
		p.make(with("s1", Spec{Runtime: &Runtime{TTL: "2s"}, Lifecycle: &Lifecycle{ExpirationPolicies: []Policy{{Type: idle, Value: "1s"}}}}))
		until(t, "end by its age", func() bool { return p.see("s1").Status == Terminated })
		if lived := time.Since(begin); lived < 2*time.Second {
			t.Errorf("it ended after %v, though it may have been in use", lived)
		}
	})
}

func TestUseKeepsAlive(t *testing.T) {
	u := &uses{}
	if !u.last("a").IsZero() {
		t.Fatal("used before it was")
	}
	done, _ := u.begin("a")
	first := u.last("a")
	if again := u.last("a"); !again.After(first) {
		t.Error("an open request does not count as use")
	}
	done()
	if last := u.last("a"); !last.Equal(u.last("a")) || last.Before(first) {
		t.Error("the time of the last use moves")
	}
}

func TestPolicies(t *testing.T) {
	created := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	used := created.Add(5 * time.Hour)
	for _, c := range []struct {
		s    Stored
		want time.Time // zero: never
	}{
		{Stored{}, time.Time{}},
		{Stored{TTL: "2h"}, created.Add(2 * time.Hour)},
		{Stored{TTL: "2w", Expires: "2030-01-02T00:00:00Z"}, created.Add(24 * time.Hour)},
		{Stored{TTL: "1d", Policies: []Policy{{Type: idle, Value: "30m"}}}, used.Add(30 * time.Minute)},
		{Stored{Policies: []Policy{{Type: date, Value: "2030-01-01"}, {Type: maxAge, Value: "90s"}}}, created},
	} {
		e, err := c.s.ending(created, used)
		if err != nil || !e.at.Equal(c.want) {
			t.Errorf("%+v ends at %v, not %v: %v", c.s, e.at, c.want, err)
		}
	}
}

func TestMissingImageNamesBuildBase(t *testing.T) {
	for name, known := range map[string][]string{"blaxel/base-image:latest": {"mine:1"}, "blaxel/py-app": nil, "mine:1": nil} {
		if err := noImage(name, known); !strings.Contains(err.Error(), "`agentdrive image build-base`") {
			t.Error(err)
		}
	}
}
