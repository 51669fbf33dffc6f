package core

import (
	"testing"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// A stream without proofs gets no write leases, but the session's next one can use its overdraft.
func TestNoUnlimitedCreditBesideADirectoryQuota(t *testing.T) {
	w := withLiar(t, "", trusted)
	w.ask(1, mkdirIn(1, "d"))
	w.frame(1, &meta.Close{})
	w.frame(2, &meta.Close{})
	w.submit(&state.SetDirQuota{SetQuota: state.SetQuota{Drive: 1, SetFiles: true, MaxFiles: 10}, Path: "/d"})
	w.keepsProofs = false
	w.open(3, untrusted)
	w.frame(3, &meta.Credit{Files: 1})
	if c, se := take[*meta.Credited](w.world, 3), w.s.sessions.byID[w.ids[3]]; c.Unlimited || se.overdraft != (overdraft{}) {
		t.Errorf("credited %+v, with an overdraft of %+v", c, se.overdraft)
	}
}

// Otherwise the credit of a correct client is written off, and it gets no more.
func TestCreditIsRecalledAgainOnANewStream(t *testing.T) {
	w := withLiar(t, "", untrusted)
	groupOf(w.world, 1)
	w.step(StreamClosed{Stream: 1})
	w.submit(&state.SetQuota{Drive: 1, SetFiles: true, MaxFiles: 1000})
	w.reclaim(1, w.proofs(1), meta.Reclaim{Held: meta.Room{Files: 3}})
	if c := take[*meta.Credited](w.world, 11); !c.Return {
		t.Errorf("%+v", c)
	}
}

func TestReportDuringACreditRequestReservesNoMore(t *testing.T) {
	w := withLiar(t, "", trusted)
	w.submit(&state.SetQuota{Drive: 1, SetFiles: true, MaxFiles: 1000})
	w.frame(1, &meta.Credit{})
	w.hold = holdPropose
	w.frame(2, &meta.Credit{Files: maxCreditFiles})
	w.frame(2, &meta.Credit{})
	w.release()
	if r := w.ask(1, mk("f")); r.Outcome.Err != nil {
		t.Errorf("%v, with %+v reserved", r.Outcome.Err, w.s.sessions.drives[1].credit.total)
	}
}
