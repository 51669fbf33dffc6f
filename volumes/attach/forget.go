package attach

import (
	"os"

	"agentdrive/volumes"
)

// Forget removes the lock file of a detached volume. That is safe only if nobody
// can attach a volume of that name at the same time.
func (h *Host) Forget(ref volumes.Ref) error { return os.RemoveAll(h.file(ref, ".lock")) }
