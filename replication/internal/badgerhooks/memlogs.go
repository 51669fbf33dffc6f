package badgerhooks

import (
	"fmt"
	"io/fs"
	"path/filepath"

	badger "github.com/dgraph-io/badger/v4"
	"golang.org/x/sys/unix"
)

// fillerBytes is how much Rotate writes at a time.
const fillerBytes = 16 << 10

// IsLeftover reports whether a file of a closed database is the log of a memory table, or a value
// log of length 0. A kill can leave such a value log, and Badger refuses to open it.
func IsLeftover(e fs.DirEntry) bool {
	info, err := e.Info()
	ext := filepath.Ext(e.Name())
	return ext == ".mem" || ext == ".vlog" && err == nil && info.Size() == 0
}

// MemLogs follows the logs of the memory tables, which Badger numbers from 1 if it opens without leftovers.
// It belongs to the database's only writer.
type MemLogs struct {
	DB        *badger.DB
	allocated int
}

// Allocate gives blocks to the new logs, if the filesystem can. Badger writes them through mappings
// of sparse files, where a full disk is SIGBUS.
func (m *MemLogs) Allocate() {
	for o := m.DB.Opts(); ; m.allocated++ {
		fd, err := unix.Open(filepath.Join(o.Dir, fmt.Sprintf("%05d.mem", m.allocated+1)), unix.O_WRONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return
		}
		_ = unix.Fallocate(fd, unix.FALLOC_FL_KEEP_SIZE, 0, o.MemTableSize+m.DB.MaxBatchSize())
		_ = unix.Close(fd)
	}
}

// Rotate writes filler under a key until Badger starts a new memory table, and so flushes the old table in the
// background. Each piece replaces the piece before, so the table hardly grows. Badger's only
// explicit flush, DropPrefix, would stop all reads.
func (m *MemLogs) Rotate(key []byte, version uint64) error {
	m.Allocate()
	filler := make([]byte, fillerBytes)
	for logs, left := m.allocated, m.DB.Opts().MemTableSize; m.allocated == logs && left >= 0; left -= fillerBytes {
		txn := m.DB.NewTransactionAt(version, true)
		err := txn.Set(key, filler)
		if err == nil {
			err = txn.CommitAt(version, nil)
		}
		txn.Discard()
		if err != nil {
			return err
		}
		m.Allocate()
	}
	return nil
}
