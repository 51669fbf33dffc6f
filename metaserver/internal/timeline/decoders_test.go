package timeline

import (
	"testing"

	"agentdrive/internal/wire/wiretest"
)

// The behaviour of this package is tested through package state.
func FuzzDecoders(f *testing.F) {
	wiretest.Fuzz(f, recordVersion, new(Timeline), new(moment), new(batch), new(Patch))
}
