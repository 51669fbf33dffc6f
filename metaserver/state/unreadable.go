package state

import (
	"errors"

	"agentdrive/internal/errs"
)

// Unreadable returns a reason to stop the replica if err comes from an entry or a
// stored record that does not decode, and nil otherwise. Other replicas may be
// able to read it, so going on would make them diverge. A broken invariant
// between readable records fails only the operation, alike on every replica.
func Unreadable(err error) error {
	for cause := err; cause != nil; cause = errors.Unwrap(cause) {
		if e, ok := cause.(*errs.Error); ok && (e.Op == "wire.decode" || e.Op == "tree.decode") {
			return errs.E("state", e.Kind, "unreadable entry or record", err).
				WithHint("keep the data directory, and run the newest version of this program that any server of the cluster has run")
		}
	}
	return nil
}
