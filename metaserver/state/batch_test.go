package state

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"
	"time"

	"agentdrive/internal/kv"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testsize"
	"agentdrive/metaserver/meta"
)

// logReplica is a replica with one session on drive 2, which is a fork of drive 1 or a plain drive.
type logReplica struct {
	t       *testing.T
	tx      kv.Tx
	machine *Machine
	index   uint64
	session meta.SessionID
}

func (r *logReplica) try(tx kv.Tx, items ...Item) []meta.Outcome {
	entry := &Entry{Now: int64(r.index+1) * int64(time.Second), Items: items}
	raw, err := r.machine.ApplyChecked(tx, r.index+1, 1, EncodeEntry(nil, entry))
	if err != nil {
		r.t.Fatal(err)
	}
	out, err := DecodeOutcomes(raw)
	if err != nil {
		r.t.Fatal(err)
	}
	return out.List
}

func (r *logReplica) apply(items ...Item) (last meta.Result) {
	for _, o := range r.try(r.tx, items...) {
		if o.Err != nil {
			r.t.Fatal(o.Err)
		}
		last = o.Result
	}
	r.index++
	return last
}

func newLogReplica(t *testing.T, commands []Internal) *logReplica {
	r := &logReplica{t: t, tx: kv.NewMem().Begin(), machine: NewMachine(1)}
	r.apply(Item{Internal: &RaiseVersion{Version: meta.ClusterV5}})
	for _, c := range commands {
		r.apply(Item{Internal: c})
	}
	open := &OpenSession{Open: meta.Open{Nonce: [16]byte{1}, Capability: meta.Capability{Drive: 2, Path: "/"}}}
	r.session = r.apply(Item{Internal: open}).(*meta.SessionResult).Session
	return r
}

// pairs leaves out the layers' index, whose pages list their keys in the order of the writes.
func (r *logReplica) pairs() map[string]string {
	all := map[string]string{}
	err := r.tx.Scan(nil, nil, func(key, val []byte) bool {
		if key[0] != 'i' {
			all[string(key)] = string(val)
		}
		return true
	})
	if err != nil {
		r.t.Fatal(err)
	}
	return all
}

// drawRecords returns random records that succeed from the replica's state on. It does not change the replica.
func (r *logReplica) drawRecords(w *writer, first uint64) (records []meta.LogRecord) {
	trial, state := *r, kv.NewOverlay(r.tx)
	trial.machine = &Machine{Group: 1}
	for len(records) < 40 {
		record := meta.LogRecord{Now: 1e18 + int64(first) + int64(len(records)), Op: w.op()}
		if !meta.Describe(record.Op).Delegable {
			continue
		}
		record.Forgotten = w.ino()
		item := Item{Session: r.session, Epoch: 1, First: first + uint64(len(records)), Records: []meta.LogRecord{record}}
		if trial.try(kv.NewOverlay(state), item)[0].Err != nil {
			continue
		}
		trial.try(state, item)
		records = append(records, record)
		if create, ok := record.Op.(*meta.Make); ok {
			found, err := Read(state, 2, &meta.Lookup{Parent: create.Parent, Name: create.Name})
			if err != nil {
				r.t.Fatal(err)
			}
			// Few inodes are in use, so that records often change the same one.
			w.inos = append(append([]meta.Ino{meta.RootIno}, w.inos[max(1, len(w.inos)-8):]...), found.(*meta.EntryResult).Attr.Ino)
		}
	}
	return records
}

// The records of one item share a tree.Batch, which defers writes. Items of one record each do not.
func TestDeferredWritesGiveTheSameState(t *testing.T) {
	need.Time(t)
	plain := []Internal{&InitDrive{Drive: 2, Name: "d"}}
	fork := []Internal{&InitDrive{Drive: 1, Name: "parent"}, &InitFork{Drive: 2, Name: "d", From: meta.Version{Drive: 1}}}
	history := &SetHistory{Drive: 2, Keep: int64(time.Hour)}
	for name, commands := range map[string][]Internal{
		"plain": plain, "fork": fork, "history": {plain[0], history}, "fork with a history": {fork[0], fork[1], history},
	} {
		for seed := range uint64(testsize.Of(2, 40)) {
			t.Run(fmt.Sprint(name, " ", seed), func(t *testing.T) {
				single, batched := newLogReplica(t, commands), newLogReplica(t, commands)
				w := &writer{r: rand.New(rand.NewPCG(seed, 1)), inos: []meta.Ino{meta.RootIno}}
				for first := uint64(1); first < 600; {
					records := single.drawRecords(w, first)
					batched.apply(Item{Session: batched.session, Epoch: 1, First: first, Records: records})
					var items []Item
					for i := range records {
						items = append(items, Item{Session: single.session, Epoch: 1, First: first, Records: records[i : i+1]})
						first++
					}
					single.apply(items...)
					if !maps.Equal(single.pairs(), batched.pairs()) {
						t.Fatalf("the states differ before record %d", first)
					}
				}
			})
		}
	}
}
