package server

import (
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
