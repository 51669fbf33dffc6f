package history

import (
	"testing"

	"agentdrive/internal/wire/wiretest"
)

// All but the index is tested through package state.
func FuzzDecoders(f *testing.F) {
	wiretest.Fuzz(f, limitedVersion, new(Timeline), new(checkpoint), new(page), new(Patch))
}
