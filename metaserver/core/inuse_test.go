package core

import (
	"slices"
	"testing"

	"agentdrive/metaserver/meta"
)

// inquiryWorld has a file that session 1 pins, and collects the answers to FindUsers.
type inquiryWorld struct {
	*world
	file meta.Ino
}

func newInquiryWorld(t *testing.T, reportsUse bool) inquiryWorld {
	w, _, f := two(t, "")
	w.frame(9, &meta.Close{})
	w.s.streams.byID[1].reportsUse = reportsUse
	w.s.streams.byID[2].reportsUse = true
	w.call(1, 1, &meta.Lookup{Parent: 1, Name: "f"})
	w.hold = func(ef Effect) bool { _, ok := ef.(UsersFound); return ok }
	return inquiryWorld{w, f}
}

func (w inquiryWorld) inquire() {
	w.step(FindUsers{Token: 7, Drive: 1, Files: []meta.Ino{w.file}})
	w.run()
}

func (w inquiryWorld) wantUses(want ...meta.UseKind) {
	w.t.Helper()
	if len(w.queue) != 1 {
		w.t.Fatalf("want one answer: %v", w.queue)
	}
	var got []meta.UseKind
	found := w.queue[0].(UsersFound)
	for _, u := range found.Users {
		got = append(got, u.Kind)
	}
	w.queue = nil
	if found.Err != nil || !slices.Equal(got, want) {
		w.t.Fatalf("found %+v, want %v", found, want)
	}
}

func TestInquiryAsksAgainOnANewStream(t *testing.T) {
	w := newInquiryWorld(t, true)
	w.inquire()
	take[*meta.AskUse](w.world, 1)
	w.nothing(2) // it pins nothing
	se := w.s.sessions.byID[w.ids[1]]
	w.step(StreamClosed{1})
	w.step(StreamOpened{Stream: 3, ReportsUse: true})
	w.frame(3, &meta.Resume{Session: se.ID, Epoch: se.Epoch, Nonce: se.Nonce})
	w.frame(3, &meta.Reclaim{Pins: []meta.Pin{{Ino: w.file, Count: 1}}, Last: true})
	uses := []meta.FileUse{{Ino: w.file, Kind: meta.UseWriting}, {Ino: 999, Kind: meta.UseLocked}}
	w.frame(3, &meta.UseReport{ID: take[*meta.AskUse](w.world, 3).ID, Uses: uses})
	w.wantUses(meta.UseWriting)
}

func TestInquiryHasTheOtherMountsPublish(t *testing.T) {
	w := newInquiryWorld(t, true)
	w.step(FindUsers{Token: 7, Drive: 1, Except: w.ids[1], Flags: meta.AskAfterPublish})
	w.run()
	w.nothing(1)
	ask := take[*meta.AskUse](w.world, 2) // although it pins nothing
	if ask.ID&meta.AskAfterPublish == 0 || len(w.queue) > 0 {
		t.Fatalf("asked %+v, and answered %v", ask, w.queue)
	}
	w.frame(2, &meta.UseReport{ID: ask.ID})
	w.wantUses()
}

func TestInquiryOfASilentMount(t *testing.T) {
	for _, alive := range []bool{true, false} {
		w := newInquiryWorld(t, true)
		w.inquire()
		for range 4 {
			w.later(5e9)
			if alive {
				w.renew(1)
			}
		}
		if alive {
			w.wantUses(meta.UseSilent)
		} else {
			w.wantUses()
		}
	}
}

func TestInquiryOfAnOlderMount(t *testing.T) {
	w := newInquiryWorld(t, false)
	w.inquire()
	w.wantUses(meta.UseUnknown)

	lock := &meta.SetLock{Lock: meta.FileLock{Ino: w.file, Kind: meta.LockShared, End: meta.LockEOF}}
	w.call(1, 2, lock) // from now on it grants the file's locks itself
	w.frame(1, &meta.Watch{Files: []meta.Ino{w.file}})
	w.inquire()
	w.frame(1, &meta.Ack{Recall: take[*meta.Recall](w.world, 1).ID})
	w.wantUses(meta.UseLocked, meta.UseOpen, meta.UseUnknown)
}

func TestInquiryEndsWithTheTerm(t *testing.T) {
	w := newInquiryWorld(t, true)
	w.inquire()
	w.step(LostLeadership{})
	w.inquire()
	if len(w.queue) != 2 || w.queue[0].(UsersFound).Err == nil || w.queue[1].(UsersFound).Err == nil {
		t.Fatalf("want two errors: %v", w.queue)
	}
}

// The state shows a new file before the core hears that its entry is applied.
func TestInquiryAsksTheCreatorOfANewFile(t *testing.T) {
	w := newInquiryWorld(t, true)
	holdAnswer := w.hold
	w.hold = holdPropose
	w.op(1, 2, &meta.Make{Parent: 1, Name: "new", Mode: meta.ModeRegular | 0o644, Excl: true})
	entry := w.queue[0].(Propose)
	w.queue, w.hold = nil, holdAnswer
	outcomes := w.apply(entry.Entry)
	file := outcomes[0].Result.(*meta.EntryResult).Attr.Ino
	w.step(FindUsers{Token: 7, Drive: 1, Files: []meta.Ino{file}, Flags: meta.AskUnpublished})
	w.step(Applied{Token: entry.Token, Outcomes: outcomes})
	w.run()
	w.frame(1, &meta.UseReport{ID: take[*meta.AskUse](w.world, 1).ID, Uses: []meta.FileUse{{Ino: file, Kind: meta.UseWriting}}})
	w.wantUses(meta.UseWriting)
}
