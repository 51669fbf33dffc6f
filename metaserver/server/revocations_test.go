package server

import (
	"strconv"
	"testing"
	"time"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func TestRevokedSerialsTakeOneRecord(t *testing.T) {
	w := newWorld(t)
	d := w.drive("demo")
	revoke := func(serial byte) {
		call := &meta.RevokeCall{Group: 1, Drive: d.ID, Tokens: meta.Tokens{ID: meta.TokenID{serial}}, Serial: int64(serial)}
		w.call(1, meta.CallRevoke, call, new(meta.RevokeReply))
	}
	for serial := byte(2); serial <= 20; serial++ {
		revoke(serial)
	}
	w.clock.SetWall(w.clock.Now().Add(revokedIDLife + time.Minute))
	revoke(5) // a delayed call lowers nothing
	records := 0
	err := w.maintainer.Read(func(v kv.View) error {
		for issued, revoked := range map[int64]bool{1: false, 2: true, 20: true, 21: false, w.clock.Now().UnixNano(): false} {
			if err := state.CheckRevoked(v, d.ID, &meta.TokenFacts{ID: meta.TokenID{2}, Issued: issued}); (err != nil) != revoked {
				t.Errorf("token %d: %v", issued, err)
			}
		}
		return v.Scan([]byte("u"), []byte("w"), func(_, _ []byte) bool { records++; return true })
	})
	if err != nil || records != 3 {
		t.Errorf("%d records, want one for all numbers and two for the last ID: %v", records, err)
	}
}

// Revocations of workloads that come and go take no more space over time, although one workload
// outlives them all, and no token becomes valid again.
func TestRevocationsOfEndedWorkloadsArePruned(t *testing.T) {
	w := newWorld(t)
	d := w.drive("demo")
	revoked := map[*meta.TokenFacts]bool{}
	issue := func(bearer, workload string, revoke bool) {
		labels := map[string]string{meta.LabelBearer: bearer, meta.LabelWorkload: workload}
		revoked[&meta.TokenFacts{Issued: w.clock.Now().UnixNano(), Labels: labels}] = revoke
		if revoke {
			which := meta.Tokens{Labels: map[string]string{meta.LabelBearer: bearer}}
			w.call(1, meta.CallRevoke, &meta.RevokeCall{Group: 1, Drive: d.ID, Tokens: which, Workload: workload != ""}, new(meta.RevokeReply))
		}
		w.clock.SetWall(w.clock.Now().Add(2 * time.Hour))
	}
	retire := func(listed time.Time, live ...string) {
		w.call(1, meta.CallRetireBearers, &meta.RetireBearersCall{Group: 1, Drive: d.ID, Listed: listed.UnixNano(), Live: live}, new(meta.Empty))
	}
	start := w.clock.Now()
	issue("a user's", "", false)
	issue("a user's, revoked", "", true)
	issue("lasting", "sandbox/a", true)
	issue("lasting", "sandbox/a", false)
	for i := range 20 {
		issue(strconv.Itoa(i), "job/b", true)
		retire(w.clock.Now(), "lasting", strconv.Itoa(i))
	}
	retire(start) // delayed
	issue("last", "job/b", true)
	retire(w.clock.Now().AddDate(1, 0, 0), "lasting", "3") // by a wrong clock, and with a workload that has come back
	issue("new", "job/b", false)
	issue("3", "job/b", false)

	records := 0
	err := w.maintainer.Read(func(v kv.View) error {
		for token, want := range revoked {
			if err := state.CheckRevoked(v, d.ID, token); (err != nil) != want {
				t.Errorf("token %+v: %v", token, err)
			}
		}
		return v.Scan([]byte("u"), []byte("w"), func(_, _ []byte) bool { records++; return true })
	})
	if err != nil || records != 3 {
		t.Errorf("%d records, want the user's, the lasting workload's and one for all others: %v", records, err)
	}
}
