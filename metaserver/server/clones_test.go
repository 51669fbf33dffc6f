package server

import (
	"testing"

	"google.golang.org/grpc/metadata"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/clones"
	"agentdrive/metaserver/meta"
)

func TestCopyOfAClientCannotResume(t *testing.T) {
	var all cloneDetector
	resume := func(client *clones.Sender, term uint64) error {
		stream, claim := client.Begin()
		s := all.follow(metadata.NewIncomingContext(t.Context(), metadata.Pairs(clones.Header, string(claim))))
		client.Sending(stream, []byte("resume"))
		return s.received([]byte("resume"), &meta.Resume{Nonce: [16]byte{1}}, func() (uint64, bool) { return term, true })
	}
	var client, clone clones.Sender
	for range 2 {
		if err := resume(&client, 1); err != nil {
			t.Fatalf("the client: %v", err)
		}
		if err := resume(&clone, 1); !errs.Is(err, errs.Expired) {
			t.Fatalf("its copy: %v", err)
		}
	}
	// In term 2 the client used another server, and forgot its earlier streams.
	if err := resume(new(clones.Sender), 3); err != nil {
		t.Fatalf("in a later term: %v", err)
	}
}
