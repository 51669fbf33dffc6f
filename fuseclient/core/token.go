package core

import "agentdrive/metaserver/meta"

// SetToken replaces the session's token before the old one expires. The new
// token is sent with the next renewal and used for later sessions. The caller
// must check what it allows.
type SetToken struct{ Token []byte }

func (SetToken) event() {}

// pendingToken is a token that the servers may not have received yet.
type pendingToken struct {
	text []byte // sent with every renewal until one is answered; nil if there is none
	seq  uint64 // first renewal that carried it
}

func (ses *session) setToken(text []byte) {
	ses.c.cfg.Open.Capability.Token = text
	ses.token = pendingToken{text: text, seq: ses.renewSeq + 1}
	if ses.phase == phaseReady {
		ses.renew()
	}
}

// confirmToken clears the pending token once a renewal that carried it is
// answered.
func (ses *session) confirmToken(seq uint64) {
	if seq >= ses.token.seq {
		ses.token.text = nil
	}
}

// renew sends a Renew to extend the session.
func (ses *session) renew() {
	ses.renewSeq++
	ses.renewals = append(ses.renewals, renewal{ses.renewSeq, ses.c.now})
	ses.renewAt = ses.c.now + ses.renewEvery()
	if ses.c.cfg.RenewTogether {
		ses.renewAt -= ses.renewAt % (ses.renewEvery() / 2)
	}
	ses.c.send(&meta.Renew{Seq: ses.renewSeq, Progress: ses.c.recallsWithProgress(), Token: ses.token.text})
}
