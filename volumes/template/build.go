package template

import (
	"context"
	"errors"
	"fmt"
	"io"

	"agentdrive/internal/archive"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

// buildImage makes the scratch file an ext4 filesystem with the files of an archive. lost
// says what it could not keep, or is "".
func (s *scratch) buildImage(ctx context.Context, in io.Reader, size uint64, v volumes.TemplateVersion) (lost string, err error) {
	if err := makeImage(ctx, s.file, "", size, v); err != nil {
		return "", err
	}
	mounted, err := mountImage(s.file)
	if err != nil {
		lost = fmt.Sprintf("ACLs and fractions of seconds are not kept (%v); to keep them, create the volume as root", err)
		if err := s.extract(ctx, in); err != nil {
			return "", err
		}
		return lost, makeImage(ctx, s.file, s.tree, size, v)
	}
	lostXattrs, err := archive.RestoreTar(ctx, mounted.dir(), in, limits)
	if errs.Is(err, errs.NoSpace) {
		err = errDoesNotFit(size, v)
	}
	if lostXattrs > 0 {
		lost = fmt.Sprintf("%d extended attributes or ACLs are left out, because they are invalid or too large for ext4", lostXattrs)
	}
	return lost, errors.Join(mounted.unmount(ctx), err)
}
