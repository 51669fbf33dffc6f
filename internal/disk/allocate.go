package disk

import (
	"agentdrive/internal/errs"
	"agentdrive/internal/sys"
)

// Allocate extends an empty file to size bytes of reserved space that reads as
// zeros, without writing them. It fails where the filesystem cannot do that.
func Allocate(f File, size int64) error {
	switch f := f.(type) {
	case *observedFile:
		return Allocate(f.File, size)
	case *osFile:
		return wrap("allocate", f.Name(), eintr(func() error { return sys.Allocate(int(f.f.Fd()), size, false) }))
	}
	return errs.E("disk.allocate", errs.Unsupported, f.Name(), nil)
}
