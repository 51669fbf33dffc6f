package harness

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"slices"
)

const (
	pgbenchClients = 4
	bytesPerScale  = 16 << 20 // the size of pgbench's tables at scale 1
)

// pgbench runs the default, TPC-B-like transactions on a new database.
func pgbench(t *trial) {
	p := new(postgres)
	defer func() { t.err = errors.Join(t.err, p.close()) }()
	t.do(func() error { return p.prepare(t.cfg.Scratch) })
	if t.err != nil {
		return
	}
	if err := p.useDirectory(t.ctx, t.path("postgres")); err != nil {
		if slices.Contains(t.cfg.Workloads, "pgbench") {
			t.err = err
		} else {
			t.report.note(fmt.Sprintf("%s has no pgbench result: the user %s cannot own a directory there.", t.target.name, postgresUser))
		}
		return
	}
	// With a scale below the number of clients, they mostly wait for each other's row locks.
	scale := min(max(t.cfg.FileSize/bytesPerScale, 1), pgbenchClients)
	t.do(func() error { return p.start(t.ctx) })
	t.do(func() error {
		_, err := p.output(t.ctx, "pgbench", "--initialize", "--quiet", fmt.Sprint("--scale=", scale))
		return err
	})
	var rate float64
	s := t.observe(func() error {
		wholeSeconds := int(math.Ceil(2 * t.cfg.Duration.Seconds()))
		out, err := p.output(t.ctx, "pgbench", "--no-vacuum", fmt.Sprint("--client=", pgbenchClients), fmt.Sprint("--time=", wholeSeconds))
		if err != nil {
			return err
		}
		_, summary, _ := bytes.Cut(out, []byte("\ntps = "))
		if _, err := fmt.Sscan(string(summary), &rate); err != nil {
			return fmt.Errorf("pgbench printed no rate: %s", out)
		}
		return nil
	})
	s.Value = rate
	t.record(durableOps(fmt.Sprintf("pgbench, %d clients", pgbenchClients)), s)
}
