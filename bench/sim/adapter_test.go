package sim

import (
	"testing"

	"agentdrive/metaserver/meta"

	client_core "agentdrive/fuseclient/core"
)

// Rules of the adapter whose breach an application meets so rarely that no seed
// of CI does: the model of the adapter is driven by hand.

// breached runs a scene with many seeds and reports whether one saw the breach.
func breached(rule Rule, scene func(w *world) (seen func() bool)) bool {
	for seed := range uint64(400) {
		w := newWorld(&Plan{Seed: seed, Clients: 1, Leases: true, Slow: true}, rule, nil)
		seen := scene(w)
		w.runUntil(1*s, nil)
		if seen() {
			return true
		}
	}
	return false
}

const long = client_core.Time(60 * s)

// TestEpochBesideListing: names of a listing that the kernel is still applying
// do not outlive a new epoch.
func TestEpochBesideListing(t *testing.T) {
	scene := func(w *world) func() bool {
		k := w.clients[0].kernel
		dir := k.refs[meta.RootIno]
		e := meta.DirEntry{Name: "f0", Attr: meta.Attr{Ino: 9, Mode: meta.ModeRegular, Nlink: 1}}
		x := &call{op: &meta.ReadDir{Dir: meta.RootIno, Plus: true}}
		timeout := client_core.Cache{Entry: long}
		x.done = func(client_core.Answer) { k.linkPlus(x, dir, &e, timeout) }
		k.ad.answered(x, client_core.Answer{Result: &meta.DirResult{Plus: true, Entries: []meta.DirEntry{e}}, Lives: []client_core.Cache{timeout}})
		k.ad.invalidate(client_core.Invalidate{Token: 1 << 40, Items: []client_core.Inval{{Epoch: true}}})
		return func() bool { return k.epoch == 1 && k.cached(dentry{meta.RootIno, "f0"}) != nil }
	}
	if breached(NoRule, scene) {
		t.Error("a name outlives its epoch")
	}
	if !breached(EpochBesideListing, scene) {
		t.Error("epoch-beside-listing is broken, and nothing is seen")
	}
}

// TestAheadOfChange: no reply that tells of an own change reaches the kernel
// before the reply to that change.
func TestAheadOfChange(t *testing.T) {
	scene := func(w *world) func() bool {
		ad := w.clients[0].kernel.ad
		first := false
		attr := &meta.AttrResult{Attr: meta.Attr{Ino: 9, Mode: meta.ModeRegular | 0o600, Nlink: 1}}
		change := &call{op: &meta.SetAttr{Ino: 9, Set: meta.SetMode, Mode: 0o600}}
		look := &call{op: &meta.GetAttr{Ino: 9}, done: func(client_core.Answer) {
			for _, r := range ad.unwritten {
				first = first || r.x == change
			}
		}}
		ad.answered(change, client_core.Answer{Result: attr})
		ad.answered(look, client_core.Answer{Result: attr})
		return func() bool { return first }
	}
	if breached(NoRule, scene) {
		t.Error("a look tells of a change that was not answered")
	}
	if !breached(AheadOfChange, scene) {
		t.Error("ahead-of-change is broken, and nothing is seen")
	}
}

// TestFullLifetimes: a lifetime counts from the answer, however late its reply is.
func TestFullLifetimes(t *testing.T) {
	scene := func(w *world) func() bool {
		k := w.clients[0].kernel
		root := k.refs[meta.RootIno]
		timeout := 100 * ms
		end := w.now + timeout + 1*ms // in which the kernel applies a reply
		x := &call{op: &meta.GetAttr{Ino: meta.RootIno}, version: k.version}
		late := false
		x.done = func(a client_core.Answer) {
			k.fill(&a.Result.(*meta.AttrResult).Attr, a.Cache.Attr, x.version)
			late = root.until > max(end, w.now)
		}
		k.ad.answered(x, client_core.Answer{
			Result: &meta.AttrResult{Attr: meta.Attr{Ino: meta.RootIno, Mode: meta.ModeDir | 0o755, Nlink: 2}},
			Cache:  client_core.Cache{Attr: client_core.Time(timeout)},
		})
		return func() bool { return late }
	}
	if breached(NoRule, scene) {
		t.Error("attributes outlive their lifetime")
	}
	if !breached(FullLifetimes, scene) {
		t.Error("full-lifetimes is broken, and nothing is seen")
	}
}

// A read(2) uses the pages after its GETATTR, so the reply also waits for a drop that is newer than the request.
func TestAttributesWaitForLaterDrop(t *testing.T) {
	scene := func(w *world) func() bool {
		ad := w.clients[0].kernel.ad
		early := true
		getattr := &call{op: &meta.GetAttr{Ino: 9}, done: func(client_core.Answer) { early = ad.pagesPending(9) }}
		ad.request(getattr)
		d := ad.promise(9, pageSpan{0, 1})
		ad.answered(getattr, client_core.Answer{Result: &meta.AttrResult{Attr: meta.Attr{Ino: 9, Mode: meta.ModeRegular}}})
		w.after(300*ms, func() { ad.carryDrop(d) })
		return func() bool { return early }
	}
	if breached(NoRule, scene) {
		t.Error("the reply comes before the drop")
	}
	if !breached(EarlyAttr, scene) {
		t.Error("early-attr is broken, and nothing is seen")
	}
}
