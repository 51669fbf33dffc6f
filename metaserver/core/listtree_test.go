package core

import (
	"testing"

	"agentdrive/metaserver/meta"
)

// A ListTree reaches files that no application has asked for, so their holder must not delay it for long.
func TestListTreeOutlastsASilentHolder(t *testing.T) {
	for _, answersLate := range []bool{false, true} {
		w, d, f := two(t, "")
		w.call(2, 1, wantWrite(f))
		list := &meta.ListTree{Dirs: []meta.TreeDir{{Ino: 1, Descend: true}}, Budget: 100, Recall: true}
		w.op(1, 1, list)
		recall := w.wantRecall(2, show64(f)+" downgrade")
		w.nothing(1)
		w.later(w.s.responseGrace())
		take[*meta.Reply](w, 1)
		w.holds(1, d, meta.LeaseRead)
		w.holds(1, f, meta.LeaseNone)

		want := meta.LeaseNone
		if answersLate {
			w.frame(2, &meta.Ack{Recall: recall.ID})
			w.nothing(1)
			want = meta.LeaseRead
		}
		w.call(1, 2, list) // it does not wait again
		w.holds(1, f, want)
		w.nothing(2)
	}
}

func TestListTreeDoesNotWaitForAMissingSession(t *testing.T) {
	p := newSubtreeWorld(t)
	p.elect()
	p.resume(1, 11)
	p.call(11, 1, &meta.ListTree{Dirs: []meta.TreeDir{{Ino: p.beta}, {Ino: p.alpha}}, Budget: 100, Write: true, Recall: true})
	p.holds(11, p.alpha, meta.LeaseNone)
	p.holds(11, p.own, meta.LeaseNone)
}
