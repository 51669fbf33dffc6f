package image

import (
	"cmp"
	"context"
	"errors"
	"io"
)

// Export writes the files of a stored image, with those of its base, to w as a tar archive.
func Export(ctx context.Context, file string, w io.Writer) error {
	base, err := BaseFile(file)
	if err != nil {
		return err
	}
	archive := newTarWriter(w, ".")
	var merge func(upper, lower *entry) error
	merge = func(upper, lower *entry) error {
		visible := cmp.Or(upper, lower)
		if err := ctx.Err(); err != nil || visible.isAbsent() {
			return err
		}
		if err := archive.add(visible); err != nil || !visible.isDir() {
			return err
		}
		return eachPair(upper, lower, merge)
	}
	return errors.Join(withRoots(file, base, merge), archive.out.Close())
}
