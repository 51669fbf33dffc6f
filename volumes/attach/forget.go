package attach

import (
	"errors"
	"os"

	"agentdrive/volumes"
)

// Forget removes the lock files of a detached volume. That is safe only if nobody
// can attach a volume of that name at the same time.
func (h *Host) Forget(ref volumes.Ref) error {
	return errors.Join(os.RemoveAll(h.file(ref, ".lock")), os.RemoveAll(h.file(ref, ".start")))
}
