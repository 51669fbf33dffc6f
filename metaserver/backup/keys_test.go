package backup

import (
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
)

func TestDestinationsKeepTheirEncryption(t *testing.T) {
	t.Parallel()
	cluster := newCluster(t)
	r, _ := faultyRepository(t)
	var m Manifest
	for i, mode := range []Encryption{EncryptNever, EncryptIfNew, EncryptAlways, EncryptAsBefore} {
		r.Encryption = mode
		result, err := r.Backup(t.Context(), cluster, false)
		check(t, err)
		if m = result.Manifest; m.Encrypted() != (i >= 2) || result.NewKey != (i == 2) {
			t.Errorf("backup %d: %+v", i, result)
		}
	}
	r.Encryption = EncryptNever
	_, err := r.Backup(t.Context(), cluster, false)
	wantError(t, err, errs.Usage, "holds encrypted backups")

	r.Key.Secret = trust.New()
	wantError(t, r.Verify(t.Context(), &m), errs.Refused, "--backup-key")
	r.Key.Secret = cluster.Key.Successor().Successor()
	check(t, r.Verify(t.Context(), &m))
	m.Metadata = m.Metadata[:1]
	wantError(t, r.Verify(t.Context(), &m), errs.Corrupt, "fails authentication")

	_, err = r.putSealed(t.Context(), manifestName("9"), []byte(`{"format":1,"id":"9","metadata_sha256":["",""],"cluster":"`+m.Cluster+`"}`))
	check(t, err)
	_, err = r.Find(t.Context(), "")
	wantError(t, err, errs.Usage, "not encrypted, though")
}

func TestEncryptedBlockIsBoundToItsName(t *testing.T) {
	s := newShelf(t)
	frame, err := s.getSealed(t.Context(), s.codec.blockName(chunk.BlockID{1}))
	check(t, err)
	_, err = s.putSealed(t.Context(), s.codec.blockName(chunk.BlockID{2}), frame)
	check(t, err)
	_, err = s.getBlock(t.Context(), s.codec, chunk.BlockID{2})
	wantError(t, err, errs.Corrupt, "fails authentication")
}
