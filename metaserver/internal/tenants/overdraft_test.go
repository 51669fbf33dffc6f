package tenants

import (
	"math"
	"slices"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

func (w *world) guest() *client {
	c := w.mount(1, 0)
	w.mounts[c.id].Untrusted = true
	return c
}

// wait is run in large steps, for clients that send nothing.
func (w *world) wait(d time.Duration) {
	for end := w.now + d; w.now < end; w.now += period {
		w.advance()
	}
}

func (w *world) records() (n int) {
	for _, f := range w.passed {
		if log, ok := f.(*meta.Log); ok {
			n += len(log.Records)
		}
	}
	return n
}

func TestExemptionsAreBounded(t *testing.T) {
	need.Time(t)
	const batch, rounds = 20_000, 10
	for name, exempt := range map[string]func(*world, *client){
		"draining": func(w *world, c *client) { w.receive(c, &meta.Draining{}) },
		"recalls":  (*world).recall,
		"new sessions": func(w *world, c *client) {
			w.receive(c, &meta.Close{})
			w.Detach(c.id)
			*c = *w.guest()
		},
		"new streams": func(w *world, c *client) {
			w.recall(c)
			w.wait(3 * time.Second)
			info := w.mounts[c.id].Mount
			w.Detach(c.id)
			w.Attach(w.now, c.id, info)
		},
	} {
		w := newWorld()
		w.limit(meta.Limits{MaxOps: 100})
		correct, liar, began := w.guest(), w.guest(), w.now
		for range rounds {
			w.log(liar, batch)
			exempt(w, liar)
			w.wait(3 * time.Second)
		}
		passed := w.records()
		if bound := 2*allowedOps + 2*batch + 200*int((w.now-began).Seconds()); passed > bound || passed < allowedOps {
			t.Errorf("%s: %d operations passed, the bound is %d", name, passed, bound)
		}

		// Another mount can still flush what it has buffered.
		w.log(correct, 500)
		w.recall(correct)
		w.wait(3 * time.Second)
		if _, ok := w.passed[len(w.passed)-1].(*meta.Ack); !ok {
			t.Errorf("%s: the recall of another mount is incomplete", name)
		}
	}
}

func TestUploadsAndExemptReadsAreBounded(t *testing.T) {
	const limit = 1 << 20
	for name, use := range map[string]func(*world, uint64){
		"uploads": func(w *world, n uint64) {
			block := chunk.Info{Owner: chunk.Owner{Drive: 1, Session: 1}, Len: limit}
			w.CountUploads(w.now, slices.Repeat([]chunk.Info{block}, int(3*n/limit)), 3)
		},
		"reads": func(w *world, n uint64) { w.CountReads(w.now, []chunk.Reads{{Drive: 1, Session: 1, Bytes: n}}) },
	} {
		w := newWorld()
		w.limit(meta.Limits{MaxBandwidth: limit})
		liar, other := w.guest(), w.guest()
		w.Send(w.now, liar.id, &meta.Recall{ID: 1})
		want := func(when string, exempt int, pauses ...chunk.Pause) {
			t.Helper()
			allowances, _, _ := w.Allowances(w.now, 3)
			if got, _ := w.Pauses(w.now); !slices.Equal(got, pauses) || len(allowances[0].Exempt) != exempt {
				t.Errorf("%s, %s: pauses %+v, allowances %+v", name, when, got, allowances)
			}
		}
		for range 3000 {
			use(w, 2*limit)
			w.now += time.Second
		}
		want("at twice the limit", 1)
		use(w, allowedBytes+limit)
		later := chunk.Pause{Drive: 1, First: 3, Last: math.MaxUint64}
		want("beyond the drive's allowance", 1, later)
		use(w, allowedBytes+limit)
		want("beyond its own", 0, later, chunk.Pause{Drive: 1, First: 1, Last: 1})
		w.log(other, 1)
		w.wait(500 * time.Second)
		if w.records() > 0 {
			t.Errorf("%s: an operation passed, after which a mount could buffer more", name)
		}
		w.wait(20 * time.Second)
		want("when it is paid", 1)
		if w.records() != 1 {
			t.Errorf("%s: the operation still waits", name)
		}
	}
}
