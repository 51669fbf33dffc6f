package roles

import "testing"

func TestSandboxesCannotTakeEachOthersConnections(t *testing.T) {
	var l fairListener
	fill := func(sandbox uint32) (n int) {
		for l.admit(sandbox) {
			n++
		}
		return n
	}
	const sandboxes = 500
	total := 0
	for sandbox := range uint32(sandboxes) {
		n := fill(sandbox)
		total += n
		if n < ownConns || n > sandboxConns {
			t.Fatalf("sandbox %d got %d connections", sandbox, n)
		}
	}
	if want := sharedConns + sandboxes*ownConns; total != want {
		t.Errorf("all got %d connections, want %d", total, want)
	}
	for range sandboxConns {
		l.release(0)
	}
	if n := fill(sandboxes); n != sandboxConns {
		t.Errorf("after one has left, the next got %d connections", n)
	}
}
