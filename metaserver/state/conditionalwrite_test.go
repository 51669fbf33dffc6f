package state

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func TestOnlyOneWriteMeetsACondition(t *testing.T) {
	w := newHistoryWorld(t, "P put f 1")
	d := w.drives["A"]
	read, err := w.space(d).ResolvePath(w.view(), "/f")
	w.must(err)
	first, second := inline(read.Ino, 0, "2"), inline(read.Ino, 0, "3")
	first.If, second.If = meta.IfUnchanged(read), meta.IfUnchanged(read)
	w.call(d, first)
	wantKind(t, w.outcome(d, second), errs.Exist)
	w.wantListing("f=2")
}
