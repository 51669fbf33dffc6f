package pool

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/controlplane/node"
)

// drained counts the attempts to add a warm sandbox, by image. Each warm sandbox is taken at once.
type drained map[string]int

func (drained) Waiting() []Warm[int] { return nil }

func (drained) Discard(context.Context, int) error { return nil }

func (d drained) Template(_ context.Context, p node.Pool) (Template, error) {
	return Template{Kind: p.Image, Add: func(context.Context) error {
		d[p.Image]++
		if p.Image == "broken" {
			return errors.New("cannot start")
		}
		return nil
	}}, nil
}

func TestBrokenPoolDelaysOnlyItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 15500*time.Millisecond)
		defer cancel()
		attempts := drained{}
		Keep(ctx, attempts, []node.Pool{{Image: "broken", Size: 3}, {Image: "good", Size: 1}}, time.Second, slog.New(slog.DiscardHandler))
		if attempts["good"] != 15 || attempts["broken"] != 2 {
			t.Errorf("attempts: %v, want 15 good and 2 broken", attempts)
		}
	})
}
