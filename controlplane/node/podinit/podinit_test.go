package podinit

import (
	"net"
	"testing"

	"agentdrive/controlplane/node"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
)

func TestBootIsFencedAndHappensOnce(t *testing.T) {
	key := trust.New()
	l, err := Listen(Credential(key, "a"), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	boots := make(chan *Boot)
	go func() {
		b, _ := Await(t.Context(), l)
		boots <- b
	}()
	call := func(id, op string, term uint64, user string) (booted bool, err error) {
		conn, err := Dial(t.Context(), key, id, "127.0.0.1", l.Addr().(*net.TCPAddr).Port)
		if err == nil {
			err = ctl.Exchange(t.Context(), conn, "pod", op, Request{Term: term, Boot: &Boot{Work: node.Work{User: user}}}, &booted)
		}
		return booted, err
	}
	if _, err := call("b", OpBoot, 1, "stranger"); !errs.Is(err, errs.Mismatch) {
		t.Errorf("the pod passed for another: %v", err)
	}
	if booted, err := call("a", OpClaim, 2, ""); booted || err != nil {
		t.Fatal(booted, err)
	}
	if _, err := call("a", OpBoot, 1, "deposed"); !errs.Is(err, errs.NotLeader) {
		t.Errorf("a boot of an earlier term: %v", err)
	}
	for _, user := range []string{"first", "second", "third"} {
		if _, err := call("a", OpBoot, 2, user); err != nil {
			t.Fatal(err)
		}
	}
	if booted, err := call("a", OpClaim, 3, ""); !booted || err != nil || (<-boots).Work.User != "first" {
		t.Errorf("after three boots: %v, %v", booted, err)
	}
}
