// Package recordstest holds what every implementation of kernel.Records must
// do.
//
// This package is not a supported API.
package recordstest

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/errs"
)

// Run tests records, which nobody else uses meanwhile; they may hold others
// than those of the suite, whose keys begin with recordstest/.
func Run(t *testing.T, records kernel.Records) {
	for _, c := range []struct {
		name string
		test func(*testing.T, kernel.Records)
	}{
		{"PutGetDelete", putGetDelete},
		{"Conditions", conditions},
		{"Limits", limits},
		{"List", list},
		{"Watch", watch},
		{"WatchWaits", watchWaits},
		{"WatchMany", watchMany},
		{"Race", race},
	} {
		t.Run(c.name, func(t *testing.T) { c.test(t, records) })
	}
}

func kind(t *testing.T, err error, want errs.Kind) {
	t.Helper()
	if !errs.Is(err, want) {
		t.Fatalf("got %v, want kind %v", err, want)
	}
}

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func put(t *testing.T, records kernel.Records, key, value string, expect uint64) uint64 {
	t.Helper()
	revision, err := records.Put(t.Context(), key, []byte(value), expect)
	ok(t, err)
	return revision
}

func putGetDelete(t *testing.T, records kernel.Records) {
	ctx, key := t.Context(), "recordstest/pgd/a"
	_, err := records.Get(ctx, key)
	kind(t, err, errs.NotExist)
	first := put(t, records, key, "one", 0)
	second := put(t, records, key, "two", first)
	if second <= first {
		t.Fatalf("revision %d after %d", second, first)
	}
	r, err := records.Get(ctx, key)
	ok(t, err)
	if r.Key != key || string(r.Value) != "two" || r.Revision != second {
		t.Fatalf("got %+v", r)
	}
	now, err := records.Now(ctx)
	ok(t, err)
	if now < second {
		t.Fatalf("now is %d, the last change %d", now, second)
	}
	ok(t, records.Delete(ctx, key, second))
	_, err = records.Get(ctx, key)
	kind(t, err, errs.NotExist)
	if again := put(t, records, key, "three", 0); again <= second+1 {
		t.Fatalf("revision %d: the removal at %d has none", again, second+1)
	}
}

func conditions(t *testing.T, records kernel.Records) {
	ctx, key := t.Context(), "recordstest/conditions/a"
	_, err := records.Put(ctx, key, []byte("x"), 7)
	kind(t, err, errs.NotExist)
	kind(t, records.Delete(ctx, key, 7), errs.NotExist)
	revision := put(t, records, key, "x", 0)
	_, err = records.Put(ctx, key, []byte("y"), 0)
	kind(t, err, errs.Exist)
	_, err = records.Put(ctx, key, []byte("y"), revision+1)
	kind(t, err, errs.Again)
	kind(t, records.Delete(ctx, key, revision+1), errs.Again)
	kind(t, records.Delete(ctx, key, 0), errs.Invalid)
	r, err := records.Get(ctx, key)
	ok(t, err)
	if string(r.Value) != "x" || r.Revision != revision {
		t.Fatalf("a refused change changed it: %+v", r)
	}
}

func limits(t *testing.T, records kernel.Records) {
	ctx := t.Context()
	for _, c := range []struct {
		key   string
		value int
	}{
		{"", 1},
		{"recordstest/" + string(bytes.Repeat([]byte("k"), kernel.MaxKey)), 1},
		{"recordstest/\xff", 1},
		{"recordstest/empty", 0},
		{"recordstest/large", kernel.MaxValue + 1},
	} {
		_, err := records.Put(ctx, c.key, make([]byte, c.value), 0)
		kind(t, err, errs.Invalid)
	}
	largest := bytes.Repeat([]byte{1, 0, 255}, kernel.MaxValue/3)
	for i := range 6 {
		_, err := records.Put(ctx, fmt.Sprintf("recordstest/largest/%02d", i), largest, 0)
		ok(t, err)
	}
	if got := all(t, records, "recordstest/largest/", 0); len(got) != 6 || !bytes.Equal(got[5].Value, largest) {
		t.Fatalf("got %d of 6 records", len(got))
	}
}

// all lists everything under prefix, limit records at a time.
func all(t *testing.T, records kernel.Records, prefix string, limit int) []kernel.Record {
	t.Helper()
	var out []kernel.Record
	for after := ""; ; after = out[len(out)-1].Key {
		some, err := records.List(t.Context(), prefix, after, limit)
		ok(t, err)
		if limit > 0 && len(some) > limit {
			t.Fatalf("got %d records, want at most %d", len(some), limit)
		}
		if len(some) == 0 {
			return out
		}
		out = append(out, some...)
	}
}

func keys(records []kernel.Record) []string {
	var out []string
	for _, r := range records {
		out = append(out, r.Key)
	}
	return out
}

func list(t *testing.T, records kernel.Records) {
	prefix := "recordstest/list/"
	for _, name := range []string{"b", "a/2", "c", "a/1", "a", "\u00ff"} {
		put(t, records, prefix+name, name, 0)
	}
	put(t, records, "recordstest/list", "not below", 0)
	put(t, records, "recordstest/list0", "behind", 0)
	want := []string{prefix + "a", prefix + "a/1", prefix + "a/2", prefix + "b", prefix + "c", prefix + "\u00ff"}
	for _, limit := range []int{0, 1, 2, 100} {
		if got := keys(all(t, records, prefix, limit)); !slices.Equal(got, want) {
			t.Errorf("limit %d: got %q, want %q", limit, got, want)
		}
	}
	if got := keys(all(t, records, prefix+"a/", 0)); !slices.Equal(got, want[1:3]) {
		t.Errorf("got %q, want %q", got, want[1:3])
	}
}

func watch(t *testing.T, records kernel.Records) {
	ctx, prefix := t.Context(), "recordstest/watch/"
	since, err := records.Now(ctx)
	ok(t, err)
	a := put(t, records, prefix+"a", "1", 0)
	put(t, records, "recordstest/other", "1", 0)
	b := put(t, records, prefix+"b", "1", 0)
	a = put(t, records, prefix+"a", "2", a)
	got, next, err := records.Watch(ctx, prefix, since)
	ok(t, err)
	want := []kernel.Record{{Key: prefix + "b", Value: []byte("1"), Revision: b}, {Key: prefix + "a", Value: []byte("2"), Revision: a}}
	if !slices.EqualFunc(got, want, same) || next < a {
		t.Fatalf("got %+v and %d, want %+v", got, next, want)
	}
	ok(t, records.Delete(ctx, prefix+"b", b))
	got, next, err = records.Watch(ctx, prefix, next)
	ok(t, err)
	if len(got) != 1 || got[0].Key != prefix+"b" || got[0].Value != nil || got[0].Revision <= a || next < got[0].Revision {
		t.Fatalf("got %+v for a removed record", got)
	}
}

func same(a, b kernel.Record) bool {
	return a.Key == b.Key && bytes.Equal(a.Value, b.Value) && a.Revision == b.Revision
}

func watchWaits(t *testing.T, records kernel.Records) {
	prefix := "recordstest/waits/"
	since, err := records.Now(t.Context())
	ok(t, err)

	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		_, _, err := records.Watch(ctx, prefix, since)
		ended <- err
	}()
	put(t, records, "recordstest/unrelated", "1", 0)
	select {
	case err := <-ended:
		t.Fatalf("ended without a change: %v", err)
	case <-time.After(20 * time.Millisecond):
	}
	cancel()
	kind(t, <-ended, errs.Canceled)

	got := make(chan []kernel.Record, 1)
	go func() {
		changes, _, err := records.Watch(t.Context(), prefix, since)
		if err != nil {
			t.Error(err)
		}
		got <- changes
	}()
	put(t, records, prefix+"a", "1", 0)
	if changes := <-got; len(changes) != 1 || changes[0].Key != prefix+"a" {
		t.Fatalf("got %+v", changes)
	}
}

// More changes than fit into an answer come in several, and none is lost.
func watchMany(t *testing.T, records kernel.Records) {
	const n = kernel.MaxAnswer + 100
	prefix := "recordstest/many/"
	since, err := records.Now(t.Context())
	ok(t, err)
	var writers sync.WaitGroup
	for w := range 20 {
		writers.Go(func() {
			for i := w; i < n; i += 20 {
				if _, err := records.Put(t.Context(), fmt.Sprint(prefix, i), []byte("x"), 0); err != nil {
					t.Error(err)
				}
			}
		})
	}
	defer writers.Wait()
	seen, last := map[string]bool{}, uint64(0)
	for len(seen) < n && !t.Failed() {
		changes, next, err := records.Watch(t.Context(), prefix, since)
		ok(t, err)
		for _, c := range changes {
			if seen[c.Key] || c.Revision <= last || c.Revision > next {
				t.Fatalf("%s at %d came twice or out of order (last %d, next %d)", c.Key, c.Revision, last, next)
			}
			seen[c.Key], last = true, c.Revision
		}
		since = next
	}
}

// Of those who change a record at once, each sees the change before its own.
func race(t *testing.T, records kernel.Records) {
	const writers, times = 8, 10
	key := "recordstest/race"
	put(t, records, key, "x", 0)
	var all sync.WaitGroup
	for range writers {
		all.Go(func() {
			for done := 0; done < times && !t.Failed(); {
				r, err := records.Get(t.Context(), key)
				if err == nil {
					_, err = records.Put(t.Context(), key, append(bytes.Clone(r.Value), 'x'), r.Revision)
				}
				switch {
				case err == nil:
					done++
				case !errs.Is(err, errs.Again):
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
	r, err := records.Get(t.Context(), key)
	ok(t, err)
	if len(r.Value) != 1+writers*times {
		t.Fatalf("%d of %d changes are left", len(r.Value)-1, writers*times)
	}
}
