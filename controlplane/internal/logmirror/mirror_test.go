package logmirror

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/controlplane/kernel"
	"agentdrive/internal/testing/testsize"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func elect(t *testing.T, records kernel.Records, dir string) *Mirror {
	m := &Mirror{Records: records, Sources: map[string]Source{"s": {dir, "*.log"}}, IDFile: filepath.Join(dir, "id"), Log: slog.New(slog.DiscardHandler)}
	check(t, m.Restore(t.Context()))
	return m
}

func contents(t *testing.T, m *Mirror) map[string]string {
	files := map[string]string{}
	for _, name := range m.localNames() {
		text, err := os.ReadFile(m.localPath(name))
		check(t, err)
		files[name] = string(text)
	}
	return files
}

// lossy loses the answers to some writes of segments.
type lossy struct {
	kernel.Records
	rng *rand.Rand
}

var errLost = errors.New("the answer was lost")

func (l lossy) Put(ctx context.Context, key string, value []byte, expect uint64) (uint64, error) {
	revision, err := l.Records.Put(ctx, key, value, expect)
	if key != ownerKey && l.rng.IntN(5) == 0 {
		return 0, errLost
	}
	return revision, err
}

// A leader on the same disk has every line, and one on another has what was saved.
func TestLeadersTakeTurns(t *testing.T) {
	for seed := range uint64(testsize.Of(3, 50)) {
		rng := rand.New(rand.NewPCG(seed, 0))
		records, disks := lossy{kernel.NewMemory(), rng}, []string{t.TempDir(), t.TempDir(), t.TempDir()}
		m, want, saved := elect(t, records, disks[0]), map[string]string{}, map[string]string{}
		for step := range 80 {
			switch name := fmt.Sprintf("s/%d.log", rng.IntN(3)); rng.IntN(8) {
			case 0:
				delete(want, name)
				check(t, os.RemoveAll(m.localPath(name)))
			case 1:
				disk := disks[rng.IntN(len(disks))]
				if disk != m.Sources["s"].Dir {
					want = maps.Clone(saved)
				}
				if m = elect(t, records, disk); !maps.Equal(contents(t, m), want) {
					t.Fatalf("seed %d, step %d: the new leader has other logs", seed, step)
				}
			case 2, 3:
				err := errLost
				for errors.Is(err, errLost) {
					err = m.save(t.Context(), 0)
				}
				check(t, err)
				saved = maps.Clone(want)
			default:
				want[name] += strings.Repeat(fmt.Sprintln("step", step), 1+rng.IntN(segmentBytes/8))
				check(t, os.WriteFile(m.localPath(name), []byte(want[name]), 0o600))
			}
		}
	}
}

func TestRunStoresOnlyWhatChanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		records := kernel.NewMemory()
		m := elect(t, records, t.TempDir())
		go m.Run(t.Context())
		write := func(text string) (revision uint64) {
			synctest.Wait()
			check(t, os.WriteFile(m.localPath("s/a.log"), []byte(text), 0o600))
			time.Sleep(2 * interval)
			revision, err := records.Now(t.Context())
			check(t, err)
			return revision
		}
		lines := strings.Repeat("line\n", segmentBytes)
		if before, after := write(lines), write(lines+"last\ntorn"); after != before+1 {
			t.Errorf("an append took %d writes", after-before)
		}
		if got := contents(t, elect(t, records, t.TempDir()))["s/a.log"]; got != lines+"last\n" {
			t.Errorf("after a crash the log has %d bytes, want %d", len(got), len(lines+"last\n"))
		}
	})
}

func TestLogsShareTheBudget(t *testing.T) {
	m := elect(t, kernel.NewMemory(), t.TempDir())
	m.budget = 6 * segmentBytes
	for i := range 8 {
		name := m.localPath(fmt.Sprintf("s/%d.log", i))
		check(t, os.WriteFile(name, []byte(strings.Repeat("line\n", segmentBytes-9)+"last\n"), 0o600))
		check(t, os.Chtimes(name, time.Time{}, time.Unix(int64(i+1), 0)))
		check(t, m.save(t.Context(), 0))
		restored, total := contents(t, elect(t, m.Records, t.TempDir())), int64(0)
		for _, text := range restored {
			total += int64(len(text))
		}
		if total > m.budget || total < m.budget/2 {
			t.Errorf("%d logs: restored %d bytes with a budget of %d", i+1, total, m.budget)
		}
		for recent := max(i-5, 0); recent <= i; recent++ {
			if text := restored[fmt.Sprintf("s/%d.log", recent)]; !strings.HasPrefix(text, "line\n") || !strings.HasSuffix(text, "last\n") {
				t.Errorf("%d logs: log %d is torn or lacks its end", i+1, recent)
			}
		}
	}
}
