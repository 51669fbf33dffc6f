package policy

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/controlplane/internal/call"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/region"
)

// The worked examples of the platform's page on policies.
func TestDocumentedCombinations(t *testing.T) {
	policies := map[rune]Spec{
		'A': {Type: "location", Locations: []Location{{"country", "USA"}}},
		'B': {Type: "location", Locations: []Location{{"continent", "North America"}, {"continent", "Europe"}}},
		'C': {Type: "flavor", Flavors: []Flavor{{"gpu", "NVIDIA T4"}}},
	}
	places := []region.Location{
		{Continent: "na", Country: "us"},
		{Continent: "na", Country: "ca"},
		{Continent: "eu", Country: "fr"},
		{Continent: "as", Country: "jp"},
	}
	for attached, want := range map[string]string{
		"":    "us/x86 us/t4 ca/x86 ca/t4 fr/x86 fr/t4 jp/x86 jp/t4",
		"AB":  "us/x86 us/t4 ca/x86 ca/t4 fr/x86 fr/t4",
		"BC":  "us/t4 ca/t4 fr/t4",
		"AC":  "us/t4",
		"ABC": "us/t4 ca/t4 fr/t4",
	} {
		var specs []Spec
		for _, name := range attached {
			spec := policies[name]
			if err := spec.normalize(region.Regions{}); err != nil {
				t.Fatal(err)
			}
			specs = append(specs, spec)
		}
		var got []string
		for _, place := range places {
			for _, flavor := range []Flavor{{"cpu", "x86"}, {"gpu", "t4"}} {
				if unmet(specs, site{Location: place, flavors: []Flavor{flavor}}) == "" {
					got = append(got, place.Country+"/"+flavor.Name)
				}
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s allows %v", attached, got)
		}
	}
}

func TestWindows(t *testing.T) {
	now := time.Date(2028, 2, 29, 13, 7, 30, 0, time.UTC).In(time.FixedZone("", 11*3600))
	for limit, want := range map[MaxTokens]string{
		{Granularity: "minute", Step: 1}: "2028-02-29 13:08", {Granularity: "minute", Step: 15}: "2028-02-29 13:15",
		{Granularity: "hour", Step: 6}: "2028-02-29 18:00", {Granularity: "day", Step: 1}: "2028-03-01 00:00",
		{Granularity: "month", Step: 1}: "2028-03-01 00:00", {Granularity: "month", Step: 3}: "2028-04-01 00:00",
		{Granularity: "month", Step: 12}: "2029-01-01 00:00",
	} {
		if got := limit.end(now).Format("2006-01-02 15:04"); got != want {
			t.Errorf("%s ends %s", limit.window(), got)
		}
	}
}

// link delays a replica's access to the records, and can cut it.
type link struct {
	kernel.Records
	cut    atomic.Bool
	writes atomic.Int64
}

func (l *link) Put(ctx context.Context, key string, value []byte, expect uint64) (uint64, error) {
	time.Sleep(time.Millisecond)
	if l.cut.Load() {
		return 0, errors.New("unreachable")
	}
	l.writes.Add(1)
	return l.Records.Put(ctx, key, value, expect)
}

type fixture struct {
	t       *testing.T
	records kernel.Records
	names   []string
}

// scenario runs on a fake clock, which starts at midnight.
func scenario(t *testing.T, limits []MaxTokens, test func(f fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := fixture{t: t, records: kernel.NewMemory()}
		s, _ := f.replica()
		for i, m := range limits {
			f.names, m.Step = append(f.names, fmt.Sprint("p", i)), 1
			if err := s.policies.Create(t.Context(), &resource{Workspace: "w", Name: f.names[i], Spec: Spec{Type: typeTokens, MaxTokens: m}}); err != nil {
				t.Fatal(err)
			}
		}
		test(f)
	})
}

func (f fixture) replica() (*Service, *link) {
	l := &link{Records: f.records}
	return New(Config{Records: l}), l
}

// start returns nil if a policy refuses the request.
func (f fixture) start(s *Service, estimate call.Tokens) (settle func(call.Tokens)) {
	settle, err := s.Reserve(f.t.Context(), "w", "models/m", f.names, estimate)
	if refusal, ok := errors.AsType[*call.Refusal](err); err != nil && (!ok || refusal.Code != "POLICY_VIOLATION" || refusal.RetryAfter <= 0) {
		f.t.Errorf("unexpected error: %v", err)
	}
	return settle
}

// admitted counts the requests that pass before the first refusal, each on a new process.
func (f fixture) admitted(each call.Tokens) (n int) {
	for ; n < 100; n++ {
		s, _ := f.replica()
		settle := f.start(s, call.Tokens{Input: 1})
		if settle == nil {
			break
		}
		settle(each)
	}
	return n
}

func TestTheRequestThatCrossesTheLimitIsServed(t *testing.T) {
	for _, c := range []struct {
		limit MaxTokens
		want  int
	}{{MaxTokens{Input: 25}, 3}, {MaxTokens{Output: 100}, 5}, {MaxTokens{Total: 31}, 2}, {MaxTokens{Input: 1000, Total: 1}, 1}} {
		c.limit.Granularity = "hour"
		scenario(t, []MaxTokens{c.limit}, func(f fixture) {
			for window := range 2 {
				if got := f.admitted(call.Tokens{Input: 10, Output: 20}); got != c.want {
					t.Errorf("%+v admitted %d in window %d", c.limit, got, window)
				}
				time.Sleep(time.Hour)
			}
		})
	}
}

func TestTokenPoliciesFormAUnion(t *testing.T) {
	scenario(t, []MaxTokens{{Granularity: "minute", Total: 10}, {Granularity: "day", Total: 30}}, func(f fixture) {
		first := f.admitted(call.Tokens{Input: 10})
		time.Sleep(time.Minute)
		if second := f.admitted(call.Tokens{Input: 10}); first != 3 || second != 1 {
			t.Errorf("admitted %d, then %d", first, second)
		}
	})
}

func TestLimitHoldsAcrossConcurrentReplicas(t *testing.T) {
	scenario(t, []MaxTokens{{Granularity: "day", Total: 1000}}, func(f fixture) {
		var served atomic.Int64
		var requests sync.WaitGroup
		var links []*link
		for range 3 {
			s, l := f.replica()
			links = append(links, l)
			for i := range 200 {
				requests.Go(func() {
					if settle := f.start(s, call.Tokens{Input: 10, Output: 40}); settle != nil {
						served.Add(1)
						time.Sleep(time.Duration(i%5+1) * 100 * time.Millisecond)
						settle(call.Tokens{Input: 10, Output: 20})
					}
				})
			}
		}
		requests.Wait()
		if served.Load() != 34 { // as many as one at a time
			t.Errorf("served %d requests of 30 tokens", served.Load())
		}
		if writes := links[0].writes.Load(); writes > 300 {
			t.Errorf("%d writes: refusals should need none", writes)
		}
	})
}

func TestReservationOutlastsItsTTLWhileTheProcessLives(t *testing.T) {
	scenario(t, []MaxTokens{{Granularity: "day", Total: 100}}, func(f fixture) {
		s, _ := f.replica()
		settle := f.start(s, call.Tokens{Output: 100})
		time.Sleep(10 * holdTTL)
		other, _ := f.replica()
		_, err := other.Reserve(f.t.Context(), "w", "models/m", f.names, call.Tokens{Input: 1})
		if refusal, ok := errors.AsType[*call.Refusal](err); !ok || !refusal.Retryable {
			t.Errorf("while all is reserved: %v", err)
		}
		settle(call.Tokens{Output: 50})
		if got := f.admitted(call.Tokens{Input: 10}); got != 5 {
			t.Errorf("admitted %d afterward", got)
		}
	})
}

func TestDeadReplicaIsChargedItsReservations(t *testing.T) {
	scenario(t, []MaxTokens{{Granularity: "day", Total: 100}}, func(f fixture) {
		dead, l := f.replica()
		settle := f.start(dead, call.Tokens{Output: 70})
		l.cut.Store(true)
		time.Sleep(2 * holdTTL)
		if got := f.admitted(call.Tokens{Input: 10}); got != 3 {
			t.Errorf("admitted %d", got)
		}
		l.cut.Store(false)
		settle(call.Tokens{}) // lets its goroutine end
	})
}

func TestOutageRefusesRequestsAndLosesNoCount(t *testing.T) {
	scenario(t, []MaxTokens{{Granularity: "day", Total: 100}}, func(f fixture) {
		s, l := f.replica()
		settle := f.start(s, call.Tokens{Output: 1})
		l.cut.Store(true)
		settle(call.Tokens{Output: 80})
		if _, err := s.Reserve(f.t.Context(), "w", "models/m", f.names, call.Tokens{Input: 1}); err == nil {
			t.Error("admitted a request that could not be counted")
		}
		time.Sleep(time.Hour)
		l.cut.Store(false)
		time.Sleep(holdTTL)
		if got := f.admitted(call.Tokens{Input: 10}); got != 2 {
			t.Errorf("admitted %d", got)
		}
		ctx, cancel := context.WithTimeout(f.t.Context(), 25*time.Hour)
		defer cancel()
		s.Run(ctx)
		if left, err := f.records.List(f.t.Context(), ledgerPrefix, "", 0); len(left) > 0 || err != nil {
			t.Errorf("a day later: %v, %v", left, err)
		}
	})
}
