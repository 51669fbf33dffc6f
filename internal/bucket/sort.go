package bucket

import (
	"cmp"
	"context"
	"iter"
	"os"
	"strings"
	"time"

	"github.com/lanrat/extsort"

	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
)

// sortRun is how many entries are sorted in memory. A longer listing goes through a temporary file.
const sortRun = 10_000

// Wire codes the fields in order.
func (x *Listed) Wire(c *wire.Coder) {
	c.String(&x.Key)
	c.String(&x.ETag)
	c.String(&x.Version)
	c.U64(&x.Size)
	modified := x.Modified.UnixNano()
	c.I64(&modified)
	if c.Decoding() {
		x.Modified = time.Unix(0, modified)
	}
	c.Bool(&x.Archived)
}

// groupByKey runs list to its end, and then yields the entries of each key, sorted by key and version.
func groupByKey(ctx context.Context, list func(context.Context, func(Listed) error) error) iter.Seq2[[]Listed, error] {
	decode := func(data []byte) (x Listed, err error) {
		err = wire.Unmarshal(data, 1, &x)
		return x, err
	}
	encode := func(x Listed) ([]byte, error) { return wire.Marshal(nil, 1, &x), nil }
	compare := func(a, b Listed) int {
		return cmp.Or(strings.Compare(a.Key, b.Key), strings.Compare(a.Version, b.Version))
	}
	explain := func(err error) error {
		return errs.E("", errs.Other, "cannot sort the listing", err).WithHint("set TMPDIR to a directory with free space")
	}
	return func(yield func([]Listed, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		in, stopped := make(chan Listed, 1024), make(chan struct{})
		sorter, out, failure := extsort.Generic(in, decode, encode, compare, &extsort.Config{ChunkSize: sortRun, NumWorkers: 1, SortedChanBuffSize: 1024, TempFilesDir: os.TempDir()})
		go func() {
			defer close(stopped)
			sorter.Sort(ctx) // returns early if it fails
		}()
		err := list(ctx, func(x Listed) error {
			select {
			case in <- x:
				return nil
			case <-stopped:
				return explain(<-failure)
			}
		})
		close(in)
		<-stopped
		if err != nil {
			yield(nil, err)
			return
		}
		var group []Listed
		for x := range out {
			if len(group) > 0 && group[0].Key != x.Key {
				if !yield(group, nil) {
					return
				}
				group = nil
			}
			group = append(group, x)
		}
		if err := cmp.Or(<-failure, ctx.Err()); err != nil {
			yield(nil, explain(err))
		} else if len(group) > 0 {
			yield(group, nil)
		}
	}
}
