package kernel_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/kernel/recordstest"
	"agentdrive/internal/errs"
)

type spec struct{ Size int }
type status struct{ Made int }

type (
	box   = kernel.Resource[spec, status]
	boxes = kernel.Collection[spec, status]
)

func TestMemory(t *testing.T) { recordstest.Run(t, kernel.NewMemory()) }

func TestMemoryForgets(t *testing.T) {
	m, ctx := kernel.NewMemory(), t.Context()
	revision, err := m.Put(ctx, "gone", []byte("x"), 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := m.Delete(ctx, "gone", revision); err != nil {
		t.Fatal(err)
	}
	for i := range 10_001 {
		if _, err := m.Put(ctx, fmt.Sprint("k", i), []byte("x"), 0); err != nil {
			t.Fatal(err)
		}
	}
	if _, _, err := m.Watch(ctx, "", revision); !errs.Is(err, errs.Range) {
		t.Errorf("a removal was forgotten without a word: %v", err)
	}
	if changes, _, err := m.Watch(ctx, "", revision+1); err != nil || len(changes) != kernel.MaxAnswer {
		t.Errorf("got %d changes, %v", len(changes), err)
	}
}

func create(t *testing.T, c *boxes, name string, change func(*box)) *box {
	t.Helper()
	r := &box{Workspace: "w", Name: name}
	if change != nil {
		change(r)
	}
	if err := c.Create(t.Context(), r); err != nil {
		t.Fatal(err)
	}
	return r
}

func TestLifeOfAResource(t *testing.T) {
	ctx := t.Context()
	c := kernel.NewCollection[spec, status](kernel.NewMemory(), "box")
	first := create(t, c, "a", func(r *box) { r.Spec.Size = 3 })
	if err := c.Create(ctx, &box{Workspace: "w", Name: "a"}); !errs.Is(err, errs.Exist) {
		t.Errorf("second create: %v", err)
	}
	for _, name := range []string{"", "a/b"} {
		if err := c.Create(ctx, &box{Workspace: "w", Name: name}); !errs.Is(err, errs.Invalid) {
			t.Errorf("create of %q: %v", name, err)
		}
	}
	grown, err := c.Update(ctx, "w", "a", func(r *box) error { r.Spec.Size++; return nil })
	if err != nil || grown.Spec.Size != 4 || grown.Generation != 2 || !grown.Meta.UpdatedAt.After(first.Meta.UpdatedAt) {
		t.Fatalf("after update: %+v, %v", grown, err)
	}
	same, err := c.Update(ctx, "w", "a", func(r *box) error { return nil })
	if err != nil || same.Revision != grown.Revision {
		t.Errorf("an update that changes nothing wrote: %+v, %v", same, err)
	}
	// A reconciler that read the first state keeps what was asked since.
	first.Status.Made = 3
	first.Phase = "DEPLOYED"
	if err := c.Save(ctx, first); err != nil {
		t.Fatal(err)
	}
	now, err := c.Get(ctx, "w", "a")
	if err != nil || now.Spec.Size != 4 || now.Status.Made != 3 || now.Observed != 1 || now.Generation != 2 || now.Phase != "DEPLOYED" {
		t.Fatalf("after save: %+v, %v", now, err)
	}
	second := &box{Workspace: "w", Name: "a"}
	if err := c.Replace(ctx, grown, second); !errs.Is(err, errs.Again) {
		t.Errorf("replaced what had changed: %v", err)
	}
	if err := c.Replace(ctx, now, second); err != nil || second.UID == first.UID {
		t.Fatalf("replace: %+v, %v", second, err)
	}
	if err := c.Save(ctx, first); !errs.Is(err, errs.NotExist) {
		t.Errorf("the state of the first was stored for the second: %v", err)
	}
	if err := c.Remove(ctx, first); err != nil {
		t.Error(err)
	}
	if _, err := c.Get(ctx, "w", "a"); err != nil {
		t.Errorf("removing the first removed the second: %v", err)
	}
	if err := c.Remove(ctx, second); err != nil {
		t.Error(err)
	}
	if _, err := c.Get(ctx, "w", "a"); !errs.Is(err, errs.NotExist) {
		t.Errorf("after remove: %v", err)
	}
}

func TestEventsAreBounded(t *testing.T) {
	var r box
	for i := range 200 {
		r.Note(kernel.Event{Type: "t", Message: fmt.Sprint(i / 2)})
	}
	if len(r.Events) != kernel.MaxEvents || r.Events[49].Message != "99" || r.Events[0].Message != "50" {
		t.Errorf("%d events from %q to %q", len(r.Events), r.Events[0].Message, r.Events[len(r.Events)-1].Message)
	}
}

func names(items []*box) (out []string) {
	for _, r := range items {
		out = append(out, r.Name)
	}
	return out
}

func TestList(t *testing.T) {
	c := kernel.NewCollection[spec, status](kernel.NewMemory(), "box")
	for i, name := range []string{"d", "a", "c", "b", "e"} {
		create(t, c, name, func(r *box) {
			r.Phase = []string{"UP", "DOWN"}[i%2]
			r.Meta.ExternalID = "x" + name
			r.Meta.Labels = map[string]string{"Team": "Blue-" + name}
		})
	}
	if err := c.Create(t.Context(), &box{Workspace: "w2", Name: "other"}); err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct {
		name  string
		query kernel.Query
		want  []string
	}{
		{"newest first", kernel.Query{}, []string{"e", "b", "c", "a", "d"}},
		{"oldest first", kernel.Query{Order: kernel.OldestFirst}, []string{"d", "a", "c", "b", "e"}},
		{"by name", kernel.Query{Order: kernel.NameUp}, []string{"a", "b", "c", "d", "e"}},
		{"by name, down", kernel.Query{Order: kernel.NameDown}, []string{"e", "d", "c", "b", "a"}},
		{"phase", kernel.Query{Phases: []string{"DOWN"}}, []string{"b", "a"}},
		{"external id", kernel.Query{ExternalID: "xc"}, []string{"c"}},
		{"label's value", kernel.Query{Text: "blue-a"}, []string{"a"}},
		{"label's key", kernel.Query{Text: "team"}, []string{"e", "b", "c", "a", "d"}},
		{"nothing", kernel.Query{Text: "red"}, nil},
	} {
		for _, limit := range []int{1, 2, 5, 50} {
			q, got := test.query, []string(nil)
			for q.Limit = limit; ; {
				page, err := c.List(t.Context(), "w", q, nil)
				if err != nil || len(page.Items) > limit || page.Total != 5 {
					t.Fatalf("%s: page %+v, %v", test.name, page, err)
				}
				got = append(got, names(page.Items)...)
				if page.Next == nil {
					break
				}
				q.Behind = page.Next
			}
			if !slices.Equal(got, test.want) {
				t.Errorf("%s, %d at a time: got %v, want %v", test.name, limit, got, test.want)
			}
		}
	}
	page, err := c.List(t.Context(), "w", kernel.Query{FromEnd: true, Limit: 2}, nil)
	if err != nil || !slices.Equal(names(page.Items), []string{"a", "d"}) || page.Next != nil {
		t.Errorf("last page: %v, %v", names(page.Items), err)
	}
}

// Resources that come and go while somebody pages neither repeat nor hide the
// others.
func TestPagesAreStable(t *testing.T) {
	c := kernel.NewCollection[spec, status](kernel.NewMemory(), "box")
	for _, name := range []string{"a", "b", "c", "d"} {
		create(t, c, name, nil)
	}
	first, err := c.List(t.Context(), "w", kernel.Query{Limit: 2}, nil)
	if err != nil {
		t.Fatal(err)
	}
	create(t, c, "new", nil)
	if err := c.Remove(t.Context(), first.Items[1]); err != nil {
		t.Fatal(err)
	}
	second, err := c.List(t.Context(), "w", kernel.Query{Limit: 2, Behind: first.Next}, nil)
	if err != nil || !slices.Equal(names(second.Items), []string{"b", "a"}) {
		t.Errorf("second page %v, %v", names(second.Items), err)
	}
}

// maker makes a box as large as it shall be, one step a call.
type maker struct {
	mu   sync.Mutex
	busy map[string]bool
	fail map[string]int // calls that fail before one succeeds
	ends int
}

func (m *maker) Reconcile(_ context.Context, r *box) (time.Time, error) {
	m.mu.Lock()
	if m.busy[r.Name] {
		panic("two calls at once for " + r.Name)
	}
	m.busy[r.Name] = true
	m.mu.Unlock()
	defer func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.busy, r.Name)
	}()
	if r.Deleted != nil {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.ends++
		return time.Time{}, nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.fail[r.Name] > 0 {
		m.fail[r.Name]--
		return time.Time{}, errors.New("no wood")
	}
	if r.Status.Made < r.Spec.Size {
		r.Status.Made++
		r.Phase = "UP"
		return time.Now(), nil
	}
	return time.Time{}, nil
}

func run(t *testing.T, c *boxes, m *maker) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	loop, ended := &kernel.Loop[spec, status]{Resources: c, Reconciler: m}, make(chan struct{})
	go func() {
		defer close(ended)
		loop.Run(ctx)
	}()
	stop = sync.OnceFunc(func() { cancel(); <-ended })
	t.Cleanup(stop)
	return stop
}

func made(n int) func(*box) bool {
	return func(r *box) bool { return r.Status.Made == n && r.Observed == r.Generation }
}

func TestLoop(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	c := kernel.NewCollection[spec, status](kernel.NewMemory(), "box")
	m := &maker{busy: map[string]bool{}, fail: map[string]int{"b": 2}}
	create(t, c, "before", func(r *box) { r.Spec.Size = 2 })
	stop := run(t, c, m)
	for i := range 20 {
		create(t, c, fmt.Sprint("x", i), func(r *box) { r.Spec.Size = i })
	}
	create(t, c, "b", func(r *box) { r.Spec.Size = 3 })
	for name, size := range map[string]int{"before": 2, "b": 3, "x1": 1, "x19": 19} {
		if _, err := c.Wait(ctx, "w", name, made(size)); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
	}
	b, err := c.Get(ctx, "w", "b")
	if err != nil || len(b.Events) != 1 || b.Events[0].Message != "no wood" {
		t.Errorf("events of what failed twice: %+v, %v", b, err)
	}

	// What is asked while nobody works is done after the restart.
	stop()
	if _, err := c.Update(ctx, "w", "b", func(r *box) error { r.Spec.Size = 5; return nil }); err != nil {
		t.Fatal(err)
	}
	if _, err := c.MarkDeleted(ctx, "w", "x1"); err != nil {
		t.Fatal(err)
	}
	run(t, c, m)
	if _, err := c.Wait(ctx, "w", "b", made(5)); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Wait(ctx, "w", "x1", func(*box) bool { return false }); !errs.Is(err, errs.NotExist) {
		t.Errorf("deleted resource: %v", err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ends == 0 {
		t.Error("nobody took it apart")
	}
}

// Names that are used again and again at once with their removal never end in
// a resource that nobody works on.
func TestLoopUnderChange(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	c := kernel.NewCollection[spec, status](kernel.NewMemory(), "box")
	run(t, c, &maker{busy: map[string]bool{}})
	var all sync.WaitGroup
	for i := range 4 {
		all.Go(func() {
			name := fmt.Sprint("n", i)
			for round := range 25 {
				r := &box{Workspace: "w", Name: name, Spec: spec{round % 3}}
				if err := c.Create(ctx, r); err != nil {
					t.Errorf("round %d: %v", round, err)
					return
				}
				if round%2 == 0 {
					if _, err := c.Wait(ctx, "w", name, made(round%3)); err != nil {
						t.Errorf("round %d: %v", round, err)
						return
					}
				}
				if _, err := c.MarkDeleted(ctx, "w", name); err != nil {
					t.Error(err)
				}
				if _, err := c.Wait(ctx, "w", name, func(*box) bool { return false }); !errs.Is(err, errs.NotExist) {
					t.Errorf("round %d: %v", round, err)
					return
				}
			}
		})
	}
	all.Wait()
}

// countedReads counts the calls for which a cluster has to confirm its leader.
type countedReads struct {
	kernel.Records
	reads int
}

func (c *countedReads) Get(ctx context.Context, key string) (kernel.Record, error) {
	c.reads++
	return c.Records.Get(ctx, key)
}

func (c *countedReads) Now(ctx context.Context) (uint64, error) {
	c.reads++
	return c.Records.Now(ctx)
}

func TestKnownResourceIsNotReadAgain(t *testing.T) {
	ctx, records := t.Context(), &countedReads{Records: kernel.NewMemory()}
	c := kernel.NewCollection[spec, status](records, "box")
	r := create(t, c, "a", nil)
	created := *r
	r.Status.Made = 1
	if err := c.Save(ctx, r); err != nil {
		t.Fatal(err)
	}
	create(t, c, "ab", func(r *box) { r.Status.Made = 2 })
	now, err := c.WaitFrom(ctx, &created, func(r *box) bool { return r.Status.Made > 0 })
	if err != nil || now.Status.Made != 1 || records.reads != 0 {
		t.Errorf("got %+v, %v after %d reads", now, err, records.reads)
	}
	if err := c.Remove(ctx, r); err != nil {
		t.Fatal(err)
	}
	if _, err := c.WaitFrom(ctx, r, func(*box) bool { return false }); !errs.Is(err, errs.NotExist) {
		t.Errorf("after the removal: %v", err)
	}
}

func TestObservedResourceIsWrittenOnce(t *testing.T) {
	c, r := kernel.NewCollection[spec, status](kernel.NewMemory(), "box"), &box{Workspace: "w", Name: "a"}
	if err := errors.Join(c.CreateObserved(t.Context(), r), c.Save(t.Context(), r)); err != nil || r.Revision != 1 {
		t.Errorf("%d writes, %v", r.Revision, err)
	}
}
