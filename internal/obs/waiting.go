package obs

import (
	"log/slog"
	"time"
)

// Waiting logs what the caller is waiting for, after 2 s and then every 30 s,
// until done is called.
func Waiting(log *slog.Logger, what string) (done func()) {
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for start, delay := time.Now(), 2*time.Second; ; delay = 30 * time.Second {
			select {
			case <-stop:
				return
			case <-time.After(delay):
				log.Warn("waiting for "+what, "elapsed", time.Since(start).Round(time.Second))
			}
		}
	}()
	return func() { close(stop); <-stopped }
}
