package layers

import (
	"testing"

	"agentdrive/internal/wire/wiretest"
)

func FuzzDecoders(f *testing.F) {
	wiretest.Fuzz(f, stampedVersion, new(Point), new(Layer), new(pinRecord))
}
