package harness

import (
	"fmt"
	"os"
	"strings"
)

// sqliteWAL has one mount, and then all, commit to one database without a pause.
func sqliteWAL(t *trial) {
	for _, synchronous := range []string{"FULL", "NORMAL"} {
		for _, mounts := range [][]string{t.mounts[:1], t.mounts} {
			db, commits := fmt.Sprint(synchronous, len(mounts)), t.cfg.Files
			script := "PRAGMA synchronous=" + synchronous + ";\n" + strings.Repeat("INSERT INTO t VALUES('a short row');\n", commits)
			t.do(func() error { return os.WriteFile(t.path("script.sql"), []byte(script), 0o644) })
			t.do(t.command("sqlite3", db, "PRAGMA journal_mode=WAL; CREATE TABLE t(a TEXT)"))
			name := fmt.Sprintf("WAL commits, synchronous=%s, mounts: %d", synchronous, len(mounts))
			t.rate(Metric{Name: name, Unit: "ops/s"}, commits*len(mounts), func() error {
				return inParallel(mounts, func(dir string) error {
					_, err := output(t.ctx, dir, nil, "sqlite3", "-bail", db, ".timeout 60000", ".read script.sql")
					return err
				})
			})
		}
	}
}
