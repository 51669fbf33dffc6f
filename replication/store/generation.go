package store

import (
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"

	badger "github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/options"
	"github.com/dgraph-io/badger/v4/y"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
	"agentdrive/replication/internal/badgerhooks"
)

// Prefixes of keys inside Badger.
const (
	prefixUser     = 'u'
	prefixReserved = 'r'
)

const appliedVersion = 1 // version of the applied record

const compression = options.Snappy

var appliedKey = reservedKey("applied")

func userKey(key []byte) []byte {
	b := make([]byte, 1+len(key))
	b[0] = prefixUser
	copy(b[1:], key)
	return b
}

func reservedKey(name string) []byte { return append([]byte{prefixReserved}, name...) }

// generation is one Badger database.
type generation struct {
	num uint64
	dir string
	db  *badger.DB

	cache       cache
	reserve     *disk.Reserve
	compactor   *compactor
	discardTs   atomic.Uint64          // as last told to Badger
	searches    atomic.Int64           // see Stats.Searches
	fullBuffers atomic.Uint64          // how often commits have filled the buffer
	memLogs     badgerhooks.MemLogs    // owned by the writer
	openSum     uint64                 // digest of the last commit when it was opened
	scrubbed    atomic.Pointer[uint64] // how many tables had been removed at the last check of the digest
	verified    verifiedTables

	// Guarded by Store.mu.
	buffer  *buffer // the writer, who alone replaces it, may read the field without
	refs    int
	retired bool
	idle    chan struct{} // closed when retired and refs == 0
}

func generationDir(dir string, num uint64) string {
	return filepath.Join(dir, fmt.Sprintf("db-%d", num))
}

// openGeneration opens or creates generation num and reads its last commit.
func openGeneration(o Options, num uint64) (*generation, Applied, error) {
	g := &generation{num: num, dir: generationDir(o.Dir, num), reserve: o.Reserve, idle: make(chan struct{})}
	if err := os.MkdirAll(g.dir, 0o755); err != nil {
		return nil, Applied{}, errs.E(opOpen, errs.IO, g.dir, err)
	}
	if err := removeMemtables(g.dir, o.Log); err != nil {
		return nil, Applied{}, err
	}
	g.compactor = newCompactor(g, o)
	opts := badgerOptions(o, g.dir).WithLogger(&g.compactor.hooks)
	size, err := verifyClosed(opts)
	if err != nil {
		return nil, Applied{}, err
	}
	if err := o.Reserve.Ensure(); err != nil {
		return nil, Applied{}, err
	}
	db, err := badger.OpenManaged(opts)
	if err != nil {
		return nil, Applied{}, badgerError(opOpen, g.dir, err)
	}
	g.db, g.memLogs.DB = db, db
	g.reserveFor(size)
	g.compactor.start()
	at, err := g.readApplied()
	if err == nil {
		g.openSum, err = g.loadSum(at)
	}
	if err != nil {
		return nil, Applied{}, errors.Join(err, g.close())
	}
	g.cache.index, g.buffer = at.Index, newBuffer(at.Index, 0)
	return g, at, nil
}

// Badger moves data down a level one table at a time, and rewrites each lower table that the upper table overlaps.
// A large merge adds long runs of new keys between old ones, so each table of a run overlaps a lower table that it
// does not change. With Badger's defaults the lower tables are larger, and moving 2 MiB rewrites another 4 MiB.
// So tables have the same size at all levels. The first level below level 0 has room for the output of a
// compaction of level 0, whose tables reach across the gaps between runs, and overlap most of the next level.
const (
	tableSize     = 2 << 20 // small, because a compaction can rest only between tables
	baseLevelSize = 32 << 20
)

func badgerOptions(o Options, dir string) badger.Options {
	defaults := badger.DefaultOptions(dir)
	defaults.TableSizeMultiplier = 1
	return defaults.
		WithBaseTableSize(tableSize).
		WithBaseLevelSize(baseLevelSize).
		WithMetricsEnabled(false).
		WithBypassLockGuard(true). // LOCK guards all generations
		WithCompression(compression).
		WithSyncWrites(false).
		WithDetectConflicts(false).
		WithNumVersionsToKeep(1).
		WithMemTableSize(o.MemTable).
		WithNumMemtables(3).
		WithNumCompactors(2).
		WithNumLevelZeroTablesStall(2 * urgentTables).
		WithValueThreshold(min(1<<20, o.MemTable*15/100)).
		WithValueLogFileSize(1 << 20).                     // stays empty: all values are below the threshold
		WithChecksumVerificationMode(options.OnBlockRead). // OnTableRead would open past damaged tables
		WithBlockCacheSize(o.BlockCache).
		WithIndexCacheSize(o.IndexCache)
}

// removeMemtables deletes Badger's write-ahead logs. They are written without
// fsync: after a power cut a newer one may be whole while an older one is
// torn, and replaying them would show a hole. The tables alone are an exact
// prefix, and the Raft log has the rest.
func removeMemtables(dir string, log *slog.Logger) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return errs.E(opOpen, errs.IO, dir, err)
	}
	var names []string
	for _, e := range entries {
		if badgerhooks.IsLeftover(e) {
			names = append(names, filepath.Join(dir, e.Name()))
		}
	}
	for _, name := range names {
		if err := os.Remove(name); err != nil {
			return errs.E(opOpen, errs.IO, "remove memory table log", err)
		}
	}
	if len(names) == 0 {
		return nil
	}
	log.Info("unclean stop: removed memory table logs, the Raft log is replayed instead", "dir", dir, "files", len(names))
	return syncDir(dir)
}

func (g *generation) readApplied() (Applied, error) {
	txn := g.db.NewTransactionAt(math.MaxUint64, false)
	defer txn.Discard()
	item, err := txn.Get(appliedKey)
	if errors.Is(err, badger.ErrKeyNotFound) {
		return Applied{}, nil
	}
	if err != nil {
		return Applied{}, badgerError(opOpen, g.dir, err)
	}
	val, err := item.ValueCopy(nil)
	if err != nil {
		return Applied{}, badgerError(opOpen, g.dir, err)
	}
	var at Applied
	if err := wire.Unmarshal(val, appliedVersion, &at); err != nil {
		return Applied{}, errs.E(opOpen, errs.Other, g.dir+": applied record", err)
	}
	if at.Index != item.Version() {
		return Applied{}, errs.E(opOpen, errs.Corrupt,
			fmt.Sprintf("%s: applied record says %d but was written at %d", g.dir, at.Index, item.Version()), nil)
	}
	return at, nil
}

// maxVersion is the highest commit timestamp in tables on disk.
func (g *generation) maxVersion() uint64 {
	var v uint64
	for _, t := range g.db.Tables() {
		v = max(v, t.MaxVersion)
	}
	return v
}

func (g *generation) close() error {
	// Closing writes a table. Without it the next start replays the Raft log.
	if err := g.reserve.Ensure(); errs.Is(err, errs.NoSpace) {
		return err
	}
	g.compactor.stop()
	defer g.reserveFor(0)
	if err := g.db.Close(); err != nil {
		return badgerError("store.close", g.dir, err)
	}
	return nil
}

// write makes one commit in Badger.
func (g *generation) write(at Applied, sum uint64, writes []write, meta map[string][]byte) error {
	c := newCommit(g, at.Index)
	defer func() { c.discard() }()
	size := len(writes)
	for _, w := range writes {
		size += len(w.key)
	}
	keys := make([]byte, 0, size)
	for _, w := range writes {
		keys = append(append(keys[len(keys):], prefixUser), w.key...)
		if err := c.put(slices.Clip(keys), w.val, w.deleted); err != nil {
			return err
		}
	}
	for name, val := range meta {
		if err := c.put(reservedKey("m"+name), val, false); err != nil {
			return err
		}
	}
	return c.end(at, sum)
}

// commit writes one Badger transaction per call of flush; set and del start
// the next one when the limits are reached.
type commit struct {
	g     *generation
	index uint64
	txn   *badger.Txn
}

func newCommit(g *generation, index uint64) *commit {
	return &commit{g: g, index: index, txn: g.db.NewTransactionAt(index, true)}
}

func (c *commit) put(key, val []byte, deleted bool) error {
	err := c.write(key, val, deleted)
	if !errors.Is(err, badger.ErrTxnTooBig) {
		return err
	}
	if err := c.flush(); err != nil {
		return err
	}
	c.txn = c.g.db.NewTransactionAt(c.index, true)
	return c.write(key, val, deleted)
}

func (c *commit) write(key, val []byte, deleted bool) error {
	if deleted {
		return c.txn.Delete(key)
	}
	return c.txn.Set(key, val)
}

func (c *commit) flush() error { return c.txn.CommitAt(c.index, nil) }

// end writes the applied record as the last write of the last part: while it
// is missing, no part is visible.
func (c *commit) end(at Applied, sum uint64) error {
	if err := c.put(digestKey, wire.Marshal(nil, digestVersion, &Digest{at.Index, sum}), false); err != nil {
		return err
	}
	if err := c.put(appliedKey, wire.Marshal(nil, appliedVersion, &at), false); err != nil {
		return err
	}
	return c.flush()
}

func (c *commit) discard() { c.txn.Discard() }

// fits tells whether n writes of size bytes make one Badger transaction. The
// estimate is above Badger's, so that a commit called whole never splits.
func (g *generation) fits(n, size int) bool {
	const perEntry = 32 // header, version, prefix
	return int64(n)+8 < g.db.MaxBatchCount() && int64(size)+int64(n)*perEntry+1024 < g.db.MaxBatchSize()
}

// badgerError gives err its kind. Badger flattens most causes into text, so an
// error without an errno proves no damage; verifyClosed and Scrub find that.
func badgerError(op, where string, err error) error {
	switch {
	case errors.Is(err, y.ErrChecksumMismatch):
		return errs.E(op, errs.Corrupt, where, err).WithHint(HintDamaged)
	case errors.Is(err, badger.ErrDBClosed):
		return errs.E(op, errs.Unavailable, where, err)
	case strings.Contains(err.Error(), syscall.ENOSPC.Error()):
		return errs.E(op, errs.NoSpace, where, err)
	}
	return errs.E(op, errs.IO, where, err)
}

const opOpen = "store.open"

// HintRebuild is the way out when one server's copy of a group is damaged.
//
// Deprecated: use HintDamaged, which does not put the only copy at risk.
const HintRebuild = "this server's copy is damaged: with a healthy majority, " +
	"remove its group directory and let it join again; it fetches a snapshot from its peers"
