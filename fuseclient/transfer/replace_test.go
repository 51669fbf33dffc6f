package transfer

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"agentdrive/metaserver/meta"
)

// manyFiles returns the words for files with the same text, in a number of directories.
func manyFiles(count, dirs int, text string) string {
	var words strings.Builder
	for i := range count {
		fmt.Fprintf(&words, "src/%d/%d=%s ", i%dirs, i, text)
	}
	return words.String()
}

func (f *fixture) raftEntries() (entries uint64) {
	var server meta.ServerReply
	f.ok(f.admin.Leader(f.Context(), 0, meta.CallServer, &meta.Empty{}, &server))
	for _, g := range server.Groups {
		entries += g.Applied
	}
	return entries
}

// replacementCost checks that replacements travel in the session's log, as a mount's writes do. One by one, each would wait at least once.
func replacementCost(f *fixture) {
	// Until the leases of the old files arrive, every file in flight is synced, and can take a Raft entry.
	// The copy must be large enough that this start, about as many files as there are workers, fits the limit.
	const files, dirs = 12 * workers, 30
	f.write(manyFiles(files, dirs, "old"))
	f.cp(&Job{}, "src /")
	for _, text := range []string{"alone", "beside-a-reader"} {
		f.write(manyFiles(files, dirs, text))
		to, entries, start := f.open(), f.raftEntries(), time.Now()
		f.cp(&Job{From: Local{}, To: to}, "src /")
		entries, waits := f.raftEntries()-entries, to.Client.Stats().Waits
		flushes := uint64(time.Since(start) / (50 * time.Millisecond)) // a slow machine sends the log more often
		f.Logf("%s: %d Raft entries, %d waits", text, entries, waits)
		if entries > files/4+flushes || waits > files/2 {
			f.Errorf("that is too many for %d files", files)
		}
		f.equal(f.remote("/"), f.local("src"))
	}
}

// forksDuringReplacement checks that every version of the drive has each file completely, old or new.
func forksDuringReplacement(f *fixture) {
	const files = 300
	f.write(manyFiles(files, 1, "old"))
	f.cp(&Job{}, "src/0 /")
	f.write(manyFiles(files, 1, "newer"))
	var mu sync.Mutex
	var forks []string
	reads := 0
	f.cp(&Job{To: f.drive, From: watched{Local{}, func(string, uint64) {
		mu.Lock()
		defer mu.Unlock()
		if reads++; reads%(files/3) == 0 {
			forks = append(forks, fmt.Sprint(f.cfg.Drive, reads))
			_, err := f.admin.Fork(f.Context(), f.cfg.Drive, forks[len(forks)-1])
			f.ok(err)
		}
	}}}, "src/0 /")
	if len(forks) < 3 {
		f.Fatalf("only %d reads", reads)
	}
	for _, fork := range forks {
		inFork := *f
		inFork.cfg.Drive = fork
		inFork.other = inFork.open()
		f.equal(strings.ReplaceAll(inFork.remote("/"), "=old", "=newer"), f.local("src/0"))
	}
}
