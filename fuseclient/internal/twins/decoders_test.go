package twins

import (
	"testing"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/wire/wiretest"
	"agentdrive/metaserver/meta"
)

func FuzzDecoders(f *testing.F) {
	wiretest.Fuzz(f, savedVersion, &savedRecord{
		Ino: 2, Hashes: []uint64{3}, Pieces: []core.Piece{{Len: 1, Data: []byte("x")}, {Len: 2, Block: &meta.BlockRef{Len: 2}}},
	})
}
