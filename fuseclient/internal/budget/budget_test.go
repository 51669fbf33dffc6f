package budget

import (
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/fuseclient/core"
)

// session evicts its cache at once, and never publishes a write.
type session struct {
	frozen atomic.Bool
	grown  func()

	mu          sync.Mutex
	held, limit core.Memory
	requests    uint64
}

func (s *session) OnGrowth(fn func()) { s.grown = fn }

func (s *session) Memory() (core.Memory, uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.held, s.requests
}

func (s *session) LimitMemory(limit core.Memory) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.limit, s.held.Cache = limit, min(s.held.Cache, limit.Cache)
}

func (s *session) DropCaches() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held.Cache = 0
	return true
}

func (s *session) use(cache, writes int) {
	s.mu.Lock()
	s.held = core.Memory{Cache: min(cache, s.limit.Cache), Writes: min(writes, s.limit.Writes)}
	s.requests++
	s.mu.Unlock()
	s.grown()
	time.Sleep(time.Second)
}

// start leaves the mounts 1,000 bytes for caches, and 500 for writes.
func start(t *testing.T) func(sandbox string, bytes int) *session {
	b := New(4000)
	go b.Run(t.Context())
	return func(sandbox string, bytes int) *session {
		s := &session{}
		b.Add(s, Sandbox{sandbox, bytes, s.frozen.Load})
		return s
	}
}

func wantCaches(t *testing.T, want string, all ...*session) {
	t.Helper()
	var got []int
	for _, s := range all {
		held, _ := s.Memory()
		got = append(got, held.Cache)
	}
	if fmt.Sprint(got) != want {
		t.Errorf("the caches hold %v, want %s", got, want)
	}
}

func TestStandbyGivesBackFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		add := start(t)
		idle, older, newer, busy := add("a", math.MaxInt), add("b", math.MaxInt), add("c", math.MaxInt), add("d", math.MaxInt)
		for _, s := range []*session{idle, older, newer} {
			s.use(200, 0)
			s.frozen.Store(s != idle)
			time.Sleep(20 * time.Second)
		}
		busy.use(500, 0)
		wantCaches(t, "[200 0 200 500]", idle, older, newer, busy)
		time.Sleep(LongStandby)
		wantCaches(t, "[200 0 0 500]", idle, older, newer, busy)
		older.use(100, 0) // woke up between two surveys
		busy.use(800, 0)
		wantCaches(t, "[200 100 0 600]", idle, older, newer, busy)
		time.Sleep(LongStandby + surveyEvery)
		busy.use(800, 0)
		wantCaches(t, "[200 0 0 800]", idle, older, newer, busy)
	})
}

func TestMountsOfASandboxShareItsSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		add := start(t)
		all := []*session{add("small", 400), add("small", 400), add("large", 4000)}
		for _, s := range all {
			s.use(500, 0)
		}
		wantCaches(t, "[50 50 500]", all...)
	})
}

func TestWritesDoNotAddUpInAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		add, sum := start(t), 0
		var all []*session
		for i := range 100 {
			all = append(all, add(fmt.Sprint(i), 800))
		}
		for _, s := range all {
			s.use(0, 1000)
			held, _ := s.Memory()
			sum += held.Writes
		}
		if sum > 3*500 {
			t.Errorf("%d bytes are buffered", sum)
		}
	})
}
