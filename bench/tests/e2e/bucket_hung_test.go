//go:build long

package e2e

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
)

// While reads wait for a bucket that hangs, the same mount does all other work, and keeps its session.
func TestHungBucket(t *testing.T) {
	cluster.Need(t)
	const readers, connections = 80, 32
	s3, proxy := startMinIO(t), startS3Proxy(t)
	c := start(t, 1)
	bucket, shard, checkpoint := s3.newBucket(t, "hung", true), strings.Repeat("s", 100<<10), strings.Repeat("c", 1<<20)
	for i := range readers {
		bucket.put(t, fmt.Sprint("shard", i), shard)
	}
	c.Do("drive", "import", "data", bucket.url(""))
	c.Do("drive", "fork", "data", "try")
	dir, other := c.Mount("try", "reader"), c.Mount("try", "other")
	write(t, other+"/stored", checkpoint)

	var waiting atomic.Int32
	back := make(chan struct{})
	answerAgain := sync.OnceFunc(func() { close(back) })
	proxy.intercept(func(*http.Request) {
		waiting.Add(1)
		<-back
	})
	var reads sync.WaitGroup
	defer reads.Wait()
	defer answerAgain()
	for i := range readers {
		reads.Go(func() {
			if got, err := output(dir, "cat", fmt.Sprint("shard", i)); err != nil || len(got) != len(shard) || got[1:] != shard[1:] {
				t.Errorf("shard %d has %d bytes: %v", i, len(got), err)
			}
		})
	}
	c.Eventually("reads wait for the bucket", func() bool { return waiting.Load() >= connections })

	must(t, dir, "sh", "-ec", "cp stored checkpoint; sync checkpoint; cp stored unsynced")
	wantText(t, "the diff", c.Do("drive", "diff", "try"), "A /checkpoint\nA /stored\nA /unsynced\n")
	if r := c.Run("status"); r.Code == 0 || !strings.Contains(r.Stdout, "cannot read s3://hung") {
		t.Errorf("status: %v", r)
	}
	locked, err := os.Open(dir + "/stored")
	noError(t, err)
	defer locked.Close()
	noError(t, syscall.Flock(int(locked.Fd()), syscall.LOCK_EX))
	// The kernel has locked the pages of these files for the waiting reads.
	must(t, other, "sh", "-ec", "for f in shard?; do printf X | dd of=$f conv=notrunc,fsync status=none; done")
	if try(other, "flock", "--nonblock", "stored", "true") == nil {
		t.Error("the reading mount has lost its lock, and so its session")
	}
	noError(t, locked.Close())

	answerAgain()
	reads.Wait()
	wantText(t, "a file that changed during its read", must(t, dir, "head", "-c2", "shard0"), "Xs")
	c.Do("umount", dir) // fails if writes were lost
	must(t, other, "sh", "-ec", "cmp stored checkpoint; cmp stored unsynced")
	c.WaitFor("healthy")
}
