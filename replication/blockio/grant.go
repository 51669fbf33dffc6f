package blockio

import (
	"context"
	"strings"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
)

// GrantSource returns a valid grant. It may wait for a renewal until ctx ends.
type GrantSource func(ctx context.Context) (chunk.Grant, error)

// grantExpired reports whether a member refused a call only because its grant
// had expired. The protocol has no error kind for that, and the caller's clock
// cannot decide it, so this matches the message of chunk.Grant.Check.
func grantExpired(err error) bool {
	return errs.Is(err, errs.Refused) && strings.Contains(err.Error(), "grant expired")
}

// retryIfExpired turns the refusal of an expired grant into a temporary error.
func retryIfExpired(op string, err error) error {
	if grantExpired(err) {
		return errs.E(op, errs.Unavailable, "waiting for a renewed grant", err)
	}
	return err
}
