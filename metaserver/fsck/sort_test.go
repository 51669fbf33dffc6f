package fsck

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"agentdrive/metaserver/tree"
)

// sortNumbers sorts more references than the sorter's buffers hold.
func sortNumbers(sort tree.Sort) (sorted []string, err error) {
	err = sort(func(add func([]byte)) error {
		for i := range 5000 {
			add(fmt.Appendf(nil, "%d", i%2500))
		}
		return nil
	}, func(next func() ([]byte, error)) error {
		for {
			ref, err := next()
			if ref == nil {
				return err
			}
			sorted = append(sorted, string(ref))
		}
	})
	return sorted, err
}

func TestSortOnDisk(t *testing.T) {
	dir := t.TempDir()
	if got, err := sortNumbers(sortOnDisk(t.Context(), dir, 100)); err != nil || len(got) != 5000 || !slices.IsSorted(got) {
		t.Errorf("%d references, sorted: %v, %v", len(got), slices.IsSorted(got), err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}

	if _, err := sortNumbers(sortOnDisk(t.Context(), filepath.Join(os.DevNull, "dir"), 100)); err == nil || !strings.Contains(err.Error(), "temporary files") {
		t.Errorf("in a directory that cannot be written: %v", err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := sortNumbers(sortOnDisk(ctx, dir, 100)); !errors.Is(err, context.Canceled) {
		t.Errorf("canceled: %v", err)
	}
}
