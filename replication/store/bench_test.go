package store

import (
	"fmt"
	"testing"

	"agentdrive/internal/disk"
)

// BenchmarkCommit writes what creating files does: for each, a record that was
// read, one that was found absent, and two new ones that were not looked up.
func BenchmarkCommit(b *testing.B) {
	for _, files := range []int{1, 64} {
		b.Run(fmt.Sprint("files=", files), func(b *testing.B) {
			o := Options{Dir: b.TempDir(), Log: quiet()}
			o.Reserve = disk.NewReserve(o.Dir, WorkingSpace)
			s, err := Open(o)
			if err != nil {
				b.Fatal(err)
			}
			defer s.Close()
			val := make([]byte, 80)
			for index := uint64(1); b.Loop(); index++ {
				tx, err := s.Begin()
				if err != nil {
					b.Fatal(err)
				}
				for f := range files {
					for i, key := range []string{"parent", fmt.Sprint("d", index, f), fmt.Sprint("i", index, f), fmt.Sprint("e", index, f)} {
						if i < 2 {
							_, _, _ = tx.Get([]byte(key)) // Commit reports a failure
						}
						tx.Set([]byte(key), val)
					}
				}
				if err := tx.Commit(index, 1); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
