package server

import (
	"context"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/core"
)

func TestCoreCallsEnd(t *testing.T) {
	stopped := make(chan struct{})
	calls := &coreCalls{mail: newMailbox[core.Event](), stopped: stopped}
	event := func(token core.Token) core.Event { return core.Submit{Token: token} }
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := calls.ask(gone, "test", event)
	wantError(t, err, errs.Canceled, "")
	late := calls.mail.take()[0].(core.Submit).Token
	go func() {
		token := calls.mail.take()[0].(core.Submit).Token
		for _, token := range []core.Token{late, token, token} { // nobody waits for the first and the last
			calls.answer(token, core.Submitted{Token: token})
		}
	}()
	if got := must(calls.ask(t.Context(), "test", event)).(core.Submitted); got.Token == late {
		t.Error("a call got the answer to an earlier one")
	}
	close(stopped)
	_, err = calls.ask(t.Context(), "test", event)
	wantError(t, err, errs.Unavailable, "shutting down")
}
