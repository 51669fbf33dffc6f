package fuseclient_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

func awaitFallocate(t *testing.T, c *fuseclient.Client, ino meta.Ino) {
	waitFor(t, "cluster version 2", func() bool {
		_, err := c.Exec(&meta.Fallocate{Ino: ino, Len: 1, KeepSize: true})
		return !errs.Is(err, errs.Unsupported)
	})
}

// One client sees fallocate refused, then the upgrade, then punches a huge range of
// more extents than one operation removes.
func TestPunchHoleAcrossAnUpgrade(t *testing.T) {
	need.Time(t)
	const extents, stride = 2500, 1 << 30
	c := newClusterAt(t, 1, 1, meta.ClusterV1)
	c.createDrive("demo", 0)
	a := c.open("a", "demo", "/")
	ino := create(t, a, a.Root().Ino, "f").Ino
	for i := range uint64(extents) {
		do[*meta.AttrResult](t, a, core.WriteFile{Ino: ino, Off: i * stride, Data: []byte("ab")})
	}
	const last = (extents-1)*stride + 1
	punch := &meta.Fallocate{Ino: ino, Off: 1, Len: last - 1, Punch: true, KeepSize: true}
	if _, err := a.Exec(punch); !errs.Is(err, errs.Unsupported) {
		t.Fatalf("at version 1: %v", err)
	}
	if r := do[*core.SeekResult](t, a, core.SeekFile{Ino: ino, Off: 2}); r.Off != stride {
		t.Errorf("seek at version 1: %+v", r)
	}
	c.stop(0)
	c.maxVersion = meta.ClusterV2
	c.start(0)
	awaitFallocate(t, a, ino)
	if r := do[*meta.AttrResult](t, a, punch); r.Attr.Bytes != 2 || r.Attr.Size != last+1 {
		t.Errorf("after the punch: %+v", r.Attr)
	}
	if r := do[*core.SeekResult](t, a, core.SeekFile{Ino: ino, Off: 1}); r.Off != last {
		t.Errorf("seek after the punch: %+v", r)
	}
	if _, err := c.open("s", "demo", "/sub").Exec(punch); !errs.Is(err, errs.Access) {
		t.Errorf("punch outside of the subtree: %v", err)
	}
}

func TestPunchKeepsTheRestOfTheMap(t *testing.T) {
	c := newCluster(t, 1, 1)
	c.createDrive("demo", 0)
	a := c.open("a", "demo", "/")
	ino := create(t, a, a.Root().Ino, "f").Ino
	awaitFallocate(t, a, ino)
	f, ctx, got := a.File(ino), t.Context(), make([]byte, 6)
	err := errors.Join(f.Write(ctx, []byte("abcdef"), 0), f.Sync(ctx))
	_, readErr := f.Read(ctx, got, 0)
	if err := errors.Join(err, readErr, f.PunchHole(ctx, 2, 2)); err != nil {
		t.Fatal(err)
	}
	before := a.Stats().Waits
	_, err = f.Read(ctx, got, 0)
	if waits := a.Stats().Waits - before; err != nil || string(got) != "ab\x00\x00ef" || waits > 0 {
		t.Errorf("read %q after %d round trips: %v", got, waits, err)
	}
}

// A block device server has no kernel that serializes its calls on one file.
func TestConcurrentWritesAndPunches(t *testing.T) {
	need.Time(t)
	const region = 64 << 10
	c := newCluster(t, 1, 1)
	c.createDrive("demo", 0)
	c.addChunkServer(time.Now)
	a := c.open("a", "demo", "/")
	ino := create(t, a, a.Root().Ino, "disk").Ino
	a.OpenFile(ino)
	awaitFallocate(t, a, ino)
	var wg sync.WaitGroup
	for worker := range uint64(4) {
		wg.Go(func() {
			t.Run(fmt.Sprint(worker), func(t *testing.T) {
				for round := range 25 {
					off, data := worker*region, strings.Repeat(string(rune('a'+round)), region)
					do[*meta.AttrResult](t, a, core.WriteFile{Ino: ino, Off: off, Data: []byte(data)})
					do[*meta.AttrResult](t, a, &meta.Fallocate{Ino: ino, Off: off, Len: 5000, Punch: true, KeepSize: true})
					do[*meta.AttrResult](t, a, core.WriteFile{Ino: ino, Off: off, Data: []byte("!")})
					if read(t, a, ino, off, region) != "!"+strings.Repeat("\x00", 4999)+data[5000:] {
						t.Fatalf("wrong content in round %d", round)
					}
				}
			})
		})
	}
	wg.Wait()
}
