package fsck

import (
	"cmp"
	"context"

	"github.com/lanrat/extsort"

	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/tree"
)

// sortRun is the number of references that are sorted in memory at a time.
const sortRun = 1 << 15

// sortOnDisk sorts in a temporary file in dir.
func sortOnDisk(ctx context.Context, dir string, run int) tree.Sort {
	return func(produce func(add func([]byte)) error, consume func(next func() ([]byte, error)) error) error {
		sorting, cancel := context.WithCancel(ctx)
		defer cancel()
		in, stopped := make(chan string, 1024), make(chan struct{})
		sorter, out, failure := extsort.Strings(in, &extsort.Config{ChunkSize: run, NumWorkers: 1, SortedChanBuffSize: 1024, TempFilesDir: dir})
		go func() {
			defer close(stopped)
			sorter.Sort(sorting) // returns early if it fails
		}()
		err := produce(func(ref []byte) {
			select {
			case in <- string(ref):
			case <-stopped:
			}
		})
		close(in)
		<-stopped
		if err != nil {
			return err
		}
		return consume(func() ([]byte, error) {
			if ref, ok := <-out; ok {
				return []byte(ref), nil
			}
			err := snapshot.TempError(<-failure)
			return nil, cmp.Or(ctx.Err(), err)
		})
	}
}
