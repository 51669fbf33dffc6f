// Package unique makes random identifiers that differ even between two copies of a
// process that were restored from one snapshot of a virtual machine.
package unique

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"sync"
	"time"
)

var (
	start = time.Now()

	mu    sync.Mutex
	state [sha256.Size]byte // of all earlier calls; guarded by mu
)

// ID returns 16 unpredictable bytes.
//
// Without a VM generation ID device, two copies of a kernel return the same random
// bytes until they reseed. Their clocks differ by scheduling noise, so every call
// also mixes in the time, and keeps the difference for all later calls.
func ID() [16]byte {
	var in [sha256.Size + 16 + 8]byte
	rand.Read(in[sha256.Size:][:16]) // does not fail
	binary.LittleEndian.PutUint64(in[sha256.Size+16:], uint64(time.Since(start)))
	mu.Lock()
	defer mu.Unlock()
	copy(in[:], state[:])
	state = sha256.Sum256(in[:])
	return [16]byte(state[:16])
}
