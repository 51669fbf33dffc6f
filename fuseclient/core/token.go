package core

import "agentdrive/metaserver/meta"

// SetToken gives the session another token, for when it opens again, and for the
// servers: before the old one expires. What it allows is the caller's to check.
type SetToken struct{ Token []byte }

func (SetToken) event() {}

// newToken is a token that the servers may not know yet.
type newToken struct {
	text []byte // goes with every renewal until one is answered; nil = none
	seq  uint64 // first renewal with it
}

func (ses *session) setToken(text []byte) {
	ses.c.cfg.Open.Capability.Token = text
	ses.token = newToken{text: text, seq: ses.renewSeq + 1}
	if ses.phase == phaseReady {
		ses.renew()
	}
}

// tokenArrived notes that a renewal was answered.
func (ses *session) tokenArrived(seq uint64) {
	if seq >= ses.token.seq {
		ses.token.text = nil
	}
}

// renew asks for another period of life.
func (ses *session) renew() {
	ses.renewSeq++
	ses.renewals = append(ses.renewals, renewal{ses.renewSeq, ses.c.now})
	ses.renewAt = ses.c.now + ses.renewEvery()
	ses.c.send(&meta.Renew{Seq: ses.renewSeq, Progress: ses.c.owedProgress(), Token: ses.token.text})
}
