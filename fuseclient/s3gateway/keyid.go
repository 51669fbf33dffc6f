package s3gateway

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// KeyID returns the ID by which an access key of NewKey is revoked, and its bucket.
func KeyID(access string) (id meta.TokenID, bucket string, _ error) {
	k, err := parseKey(access)
	if err != nil {
		return id, "", errs.E("", errs.Invalid, "the access key is incomplete or has expired", nil)
	}
	return k.claims.ID, k.bucket, nil
}
