package nsmount_test

import (
	"context"
	"fmt"
	"os"
	"reflect"
	"testing"

	"agentdrive/fuseclient/nsmount"
	"agentdrive/fuseclient/nsmount/nstest"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
)

// The test binary doubles as the helper.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "helper" {
		if err := nsmount.Help(os.Stdin, os.Stdout); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// served opens the space of a sandbox where a file system, which this process is
// said to serve, stands at /mnt/ours.
func served(t *testing.T, box *nstest.Sandbox, helper ...string) *nsmount.Space {
	t.Helper()
	box.Must("mkdir /mnt/ours && mount -t tmpfs tmpfs /mnt/ours && mkdir /mnt/ours/one")
	found, err := open(t, box).Look(t.Context(), "/mnt/ours")
	if err != nil || found == nil {
		t.Fatal(found, err)
	}
	s, err := nsmount.Open(box.PID(), nsmount.Inside{Helper: helper, Served: func(dev string) bool { return dev == found.Device }})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

// A helper mounts inside what this process serves, after it was told where.
func TestInside(t *testing.T) {
	box := nstest.Start(t)
	s := served(t, box, "helper")
	box.Must("ln -s ours/one /mnt/link")
	var spots []nsmount.Spot
	p := nsmount.Place{Path: "/mnt/link/x/y", Hold: func(_ context.Context, at nsmount.Spot) error {
		spots = append(spots, at)
		return nil
	}}
	if err := s.Attach(t.Context(), tree(t, "two"), p); err != nil {
		t.Fatal(err)
	}
	if got := box.Must("ls /mnt/ours/one/x/y; stat -c %u:%g /mnt/ours/one/x"); got != "two\n0:0" {
		t.Errorf("inside: %q", got)
	}
	if len(spots) != 1 || !reflect.DeepEqual(spots[0].Names, []string{"one", "x", "y"}) || spots[0].Ino == 0 {
		t.Errorf("told of %+v", spots)
	}
	found, err := s.Look(t.Context(), "/mnt/ours/one/x/y")
	if err != nil || found == nil || found.Type != "tmpfs" {
		t.Fatalf("%+v, %v", found, err)
	}
	if err := s.Attach(t.Context(), tree(t, "three"), p); !errs.Is(err, errs.Exist) {
		t.Errorf("over another mount: %v", err)
	}
	p.Instead = found.Device
	if err := s.Attach(t.Context(), tree(t, "three"), p); err != nil {
		t.Fatal(err)
	}
	if last := spots[len(spots)-1]; !reflect.DeepEqual(last.Names, spots[0].Names) || last.Ino != 0 {
		t.Errorf("told of %+v", last)
	}
	if found, err = s.Look(t.Context(), "/mnt/ours/one/x/y"); err != nil || found == nil {
		t.Fatal(found, err)
	}
	if err := s.Detach(t.Context(), "/mnt/ours/one/x/y", found.Device); err != nil {
		t.Fatal(err)
	}
	want := ""
	if !need.HasLinux(t, 6, 5) {
		want = "two" // the replaced mount was only covered
	}
	if got := box.Must("ls /mnt/ours/one/x/y"); got != want {
		t.Errorf("detached: %q", got)
	}
}

// What the caller refuses is not mounted, and leaves nothing behind; neither does
// one who cannot wait.
func TestInsideRefused(t *testing.T) {
	box := nstest.Start(t)
	s := served(t, box, "helper")
	refuse := func(context.Context, nsmount.Spot) error { return errs.E("test", errs.Busy, "", nil) }
	if err := s.Attach(t.Context(), tree(t, "two"), nsmount.Place{Path: "/mnt/ours/x/y", Hold: refuse}); !errs.Is(err, errs.Busy) {
		t.Errorf("refused: %v", err)
	}
	box.Must("until ! test -e /mnt/ours/x; do sleep 0.01; done")
	ctx, cancel := context.WithCancel(t.Context())
	slow := func(context.Context, nsmount.Spot) error {
		cancel()
		<-ctx.Done()
		return ctx.Err()
	}
	if err := s.Attach(ctx, tree(t, "two"), nsmount.Place{Path: "/mnt/ours/one", Hold: slow}); !errs.Is(err, errs.Timeout) && !errs.Is(err, errs.Other) {
		t.Errorf("given up: %v", err)
	}
	if found, err := s.Look(t.Context(), "/mnt/ours/one"); found != nil || err != nil {
		t.Errorf("mounted: %+v, %v", found, err)
	}
	if _, err := served(t, nstest.Start(t)).Look(t.Context(), "/mnt/ours/one"); !errs.Is(err, errs.Invalid) {
		t.Errorf("without a helper: %v", err)
	}
}
