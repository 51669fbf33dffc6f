package recordcache

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/controlplane/kernel"
)

// hooked runs a function once in the middle of the next call.
type hooked struct {
	kernel.Records
	afterGet, beforePut, afterPut func()
}

func once(f *func()) {
	if run := *f; run != nil {
		*f = nil
		run()
	}
}

func (h *hooked) Get(ctx context.Context, key string) (kernel.Record, error) {
	defer once(&h.afterGet)
	return h.Records.Get(ctx, key)
}

func (h *hooked) Put(ctx context.Context, key string, value []byte, expect uint64) (uint64, error) {
	once(&h.beforePut)
	defer once(&h.afterPut)
	return h.Records.Put(ctx, key, value, expect)
}

func TestStaleValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, memory := t.Context(), kernel.NewMemory()
		backend := &hooked{Records: memory}
		c := New(backend)
		stored := func() uint64 { r, _ := memory.Get(ctx, "k"); return r.Revision }
		put := func(to kernel.Records, value string) {
			if _, err := to.Put(ctx, "k", []byte(value), stored()); err != nil {
				t.Fatal(err)
			}
		}
		want := func(value string) {
			t.Helper()
			if r, err := c.Get(ctx, "k"); string(r.Value) != value {
				t.Errorf("got %q, %v; want %q", r.Value, err, value)
			}
		}

		put(c, "cached")
		put(memory, "bypassed")
		want("cached")
		time.Sleep(ttl)

		backend.afterGet = func() { put(c, "written during a read") }
		want("bypassed")
		want("written during a read")

		backend.beforePut = func() { want("written during a read") }
		put(c, "read during a write")
		want("read during a write")

		old := stored()
		put(memory, "conflict")
		if _, err := c.Put(ctx, "k", []byte("refused"), old); err == nil {
			t.Error("an outdated revision was accepted")
		}
		want("conflict")

		backend.afterPut = func() {
			if err := c.Delete(ctx, "k", stored()); err != nil {
				t.Error(err)
			}
		}
		put(c, "deleted before the write returned")
		want("")
	})
}
