package trust

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

func TestKeyIsUsableWhileItsFileHangs(t *testing.T) {
	t.Parallel()
	name, first := filepath.Join(t.TempDir(), "key"), New()
	if err := os.WriteFile(name, first.Text(), 0o600); err != nil {
		t.Fatal(err)
	}
	key, err := Load(name)
	if err := errors.Join(err, os.Remove(name), syscall.Mkfifo(name, 0o600)); err != nil { // opening it waits for a writer
		t.Fatal(err)
	}
	rotated := first.NextStage().NextStage().NextStage()
	failure := time.AfterFunc(30*time.Second, func() { _ = os.WriteFile(name, rotated.Text(), 0) })
	key.due.Store(0)
	if same := key.Public().Equal(first.Public()); !failure.Stop() || !same {
		t.Fatal("the key has waited for its file")
	}
	if err := os.WriteFile(name, rotated.Text(), 0); err != nil {
		t.Fatal(err)
	}
	for !key.ring.Load().active.public().Equal(rotated.Public()) { // the late read still counts
		time.Sleep(time.Millisecond)
	}
}
