package scenes

import (
	"errors"
	"syscall"
	"testing"
)

// One mount is cut off from all servers in the middle of the work of both, for
// longer than its session lives. The other waits for that, and goes on. Whoever
// works on the first sees nothing old, and learns of what is lost.
func TestMountCutOff(t *testing.T) {
	s := play(t, 1)
	s.lapses = true
	s.b = s.MountApart("demo", "apart")
	for _, name := range []string{"/dirty", "/calm"} {
		s.must("write", func() error { return write(s.b+name, version(0)) })
	}
	dirty, calm, other := newHand(t), newHand(t), newHand(t)
	dirty.ok(order{Do: "open", Path: s.b + "/dirty"})
	dirty.ok(order{Do: "write", Text: version(1)})
	dirty.ok(order{Do: "sync"})
	calm.ok(order{Do: "open", Path: s.b + "/calm"})
	calm.ok(order{Do: "sync"})
	calm.ok(order{Do: "read", N: 8192}) // in the kernel's cache
	a, b := s.busy()

	heal := s.Cut(s.pid(s.b))
	wrote := dirty.begin(order{Do: "write", Text: version(2)})
	s.must("write (other cut off)", func() error {
		_, err := other.do(order{Do: "writefile", Path: s.a + "/calm", Text: version(2)})
		return err
	})
	look := calm.begin(order{Do: "read", N: 8192}) // from now on the old text is wrong
	s.must("read (other cut off)", func() error { return shows(s.a+"/dirty", version(1)) })
	s.goesOn(a)
	heal()

	if got, err := look(); err == nil && got != version(2) {
		t.Errorf("an open file, clean, shows %s after its session", brief(got))
	}
	_, werr := wrote()
	_, serr := dirty.do(order{Do: "sync"})
	if !errors.Is(errors.Join(werr, serr), syscall.EIO) {
		t.Errorf("a write was lost, and neither it nor fsync says EIO, but %v, %v", werr, serr)
	}
	b.end.Store(true)
	<-b.ended
	if b.err != nil && !errors.Is(b.err, syscall.EIO) {
		t.Errorf("work on the mount that was cut off ended with %v", b.err)
	}
	t.Logf("write: %v, fsync: %v, work: %v", werr, serr, b.err)
	s.must("write after healing", func() error { return write(s.b+"/calm", version(3)) })
	s.must("read elsewhere", func() error { return shows(s.a+"/calm", version(3)) })
	s.goesOn(a)
	s.finish(a)
}
