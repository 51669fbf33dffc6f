package store

import (
	"log/slog"
	"reflect"
	"sync"
	"testing"
	"time"

	"agentdrive/internal/disk"
)

// A metadata server reads its state on the goroutine that also renews sessions, so it must
// notice a read that hangs while writes still succeed.
func TestWatchdogSeesReadsThatHang(t *testing.T) {
	t.Parallel()
	for name, read := range map[string]func(*View) error{
		"get":  func(v *View) error { _, _, err := v.Get([]byte("a")); return err },
		"scan": func(v *View) error { return v.Scan([]byte("a"), []byte("b"), func(_, _ []byte) bool { return true }) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			options := testOptions(t.TempDir())
			options.Watchdog = new(disk.Watchdog)
			s, err := Open(options)
			if err != nil {
				t.Fatal(err)
			}
			defer s.Close()
			v, err := s.View()
			if err != nil {
				t.Fatal(err)
			}
			defer v.Release()
			go options.Watchdog.Run(t.Context(), t.TempDir(), slog.New(slog.DiscardHandler))
			await := func(hung bool) {
				for deadline := time.Now().Add(time.Minute); options.Watchdog.Hung() != hung; time.Sleep(50 * time.Millisecond) {
					if time.Now().After(deadline) {
						t.Errorf("hung does not become %v", hung)
						return
					}
				}
			}
			// Each read of Badger takes this lock.
			lock := (*sync.RWMutex)(reflect.ValueOf(v.g.db).Elem().FieldByName("lock").Addr().UnsafePointer())
			lock.Lock()
			done := make(chan error)
			go func() { done <- read(v) }()
			await(true)
			lock.Unlock()
			if err := <-done; err != nil {
				t.Error(err)
			}
			await(false)
		})
	}
}
