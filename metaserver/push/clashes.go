package push

import (
	"context"
	"fmt"
	"path"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/minio/minio-go/v7"

	"agentdrive/internal/bucket"
)

// findForeignClashes makes a conflict of each upload that would give the bucket a file and a directory of
// one name, with an object that the fork does not know. For example, somebody has uploaded "x/1", and the
// fork has created the file "x". A drive could show only one of the two.
func (p *pusher) findForeignClashes(ctx context.Context) error {
	deleted := map[string]bool{}
	for _, e := range p.entriesWith(Delete) {
		deleted[e.key] = true
	}
	creations := p.entriesWith(Create)
	parents := map[string]func() (*object, error){} // by key; many files have the same directories
	for _, e := range creations {
		for dir := range parentsOf(e.path) {
			if key := p.bucket.prefix + dir; parents[key] == nil {
				parents[key] = sync.OnceValues(func() (*object, error) { return p.bucket.stat(ctx, key) })
			}
		}
	}
	return forEach(ctx, creations, new(atomic.Int64), func(ctx context.Context, e *entry) error {
		defer p.Progress.Checked.Add(1)
		for dir := range parentsOf(e.path) {
			key := p.bucket.prefix + dir
			if o, err := parents[key](); err != nil {
				return err
			} else if o != nil && o.size > 0 && !deleted[key] { // an empty object is a folder marker
				e.action, e.reason = Conflict, fmt.Sprintf("%q is a file in the bucket, and a directory in the fork", "/"+dir)
				return nil
			}
		}
		for found := range p.bucket.client.ListObjectsIter(ctx, p.bucket.bucket, minio.ListObjectsOptions{Prefix: e.key + "/", Recursive: true}) {
			if found.Err != nil {
				return p.bucket.explain(found.Err)
			} else if !deleted[found.Key] && !strings.HasPrefix(path.Base(found.Key), bucket.ProbeName) {
				e.action, e.reason = Conflict, "a directory in the bucket, and a file in the fork"
				break
			}
		}
		return ctx.Err()
	})
}
