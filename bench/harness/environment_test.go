package harness

import (
	"fmt"
	"os"
	"testing"
	"time"

	testcluster "agentdrive/bench/cluster"
)

func must(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

// newBenchEnvironment builds the program, and mounts the image for the servers' data.
func newBenchEnvironment(b *testing.B, cfg *Config) *environment {
	program, err := testcluster.Build(b.TempDir())
	must(b, err)
	start := time.Now()
	cfg.Program = program
	cfg.Progress = func(message string) { fmt.Fprintf(os.Stderr, "%4.0fs %s\n", time.Since(start).Seconds(), message) }
	env, err := newEnvironment(cfg)
	must(b, err)
	b.Cleanup(func() { must(b, env.close()) })
	must(b, env.mountDataDir())
	return env
}
