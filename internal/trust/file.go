package trust

import (
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"agentdrive/internal/errs"
)

// rereadAfter is how long a key that is in use may lag behind its file.
const rereadAfter = time.Second

var start = time.Now()

func sinceStart() int64 { return int64(time.Since(start)) }

// current returns the ring, after a look at the file if that is due. It ignores a file that
// hangs, cannot be read or has an unrelated key: the file may be half copied, and a running process
// cannot change to a key that its peers and tokens do not lead to.
func (k *Key) current() *ring {
	r := k.ring.Load()
	if k.file == "" {
		return r
	}
	if due, now := k.due.Load(), sinceStart(); now < due || !k.due.CompareAndSwap(due, now+int64(rereadAfter)) {
		return r
	}
	k.reread.Do(func() {
		read, err := readRing(k.file)
		if err == nil && read.text() != r.text() && (read.holds(r.active.public()) || read.follows(r.active.public())) {
			k.ring.CompareAndSwap(r, read)
		}
	})
	return k.ring.Load()
}

// Load reads a key file: the secret in hex, and what rotations have added. One that other
// users may read is refused. errs.NotExist if there is none.
func Load(path string) (*Key, error) {
	r, err := readRing(path)
	if err != nil {
		return nil, err
	}
	k := keyOf(r)
	k.due.Store(sinceStart() + int64(rereadAfter))
	if fi, statErr := os.Stat(path); statErr == nil && fi.Mode().IsRegular() { // a pipe can be read once
		k.file, err = filepath.Abs(path)
	}
	return k, err
}

func readRing(path string) (*ring, error) {
	fi, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errs.E("cluster.key", errs.NotExist, "no cluster key at "+path, nil).
			WithHint("copy the file from a server of the cluster, or make one for a new cluster with: agentdrive key " + path)
	}
	if err != nil {
		return nil, errs.E("cluster.key", errs.IO, "", err)
	}
	if fi.Mode().Perm()&0o077 != 0 {
		return nil, errs.E("cluster.key", errs.Access, fmt.Sprintf("%s is open to other users (mode %#o)", path, fi.Mode().Perm()), nil).
			WithHint("chmod 600 " + path)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, errs.E("cluster.key", errs.IO, "", err)
	}
	r, ok := parseRing(string(b))
	if !ok {
		return nil, errs.E("cluster.key", errs.Corrupt, path+" does not hold a cluster key (64 hex digits)", nil).
			WithHint("copy it again from another server of the cluster")
	}
	return r, nil
}

// Text is the content of a key file.
func (k *Key) Text() []byte { return []byte(k.current().text()) }

func (r *ring) text() string {
	text := hex.EncodeToString(r.active.bytes[:]) + "\n"
	add := func(name string, value []byte) {
		if value != nil {
			text += fmt.Sprintf("%s %x\n", name, value)
		}
	}
	for _, p := range r.replaced {
		add("replaces", p)
	}
	add("storage", r.storage)
	for _, e := range r.endorsements {
		add("endorsed", e[:])
	}
	add("lasting", r.lasting)
	if r.next != nil {
		add("next", r.next.bytes[:])
	}
	if r.previous != nil {
		add("previous", r.previous.bytes[:])
	}
	return text
}

func parseRing(text string) (r *ring, ok bool) {
	words := strings.Fields(strings.TrimPrefix(text, "\ufeff"))
	if len(words)%2 == 0 {
		return nil, false
	}
	r = new(ring)
	for pair := range slices.Chunk(slices.Insert(words, 0, ""), 2) {
		switch value, err := hex.DecodeString(pair[1]); {
		case err != nil:
			return nil, false
		case pair[0] == "" && len(value) == SecretSize:
			r.active = derive([SecretSize]byte(value))
		case pair[0] == "next" && len(value) == SecretSize:
			r.next = derive([SecretSize]byte(value))
		case pair[0] == "previous" && len(value) == SecretSize:
			r.previous = derive([SecretSize]byte(value))
		case pair[0] == "endorsed" && len(value) == len(Endorsement{}):
			r.endorsements = append(r.endorsements, Endorsement(value))
		case pair[0] == "lasting" && len(value) == SecretSize:
			r.lasting = value
		case pair[0] == "replaces" && len(value) == ed25519.PublicKeySize:
			r.replaced = append(r.replaced, value)
		case pair[0] == "storage" && len(value) == CodeSize:
			r.storage = value
		default:
			return nil, false
		}
	}
	staged := len(r.endorsements) > 0
	return r, (len(r.replaced) > 0) == (r.storage != nil) && staged == (r.lasting != nil) && (r.previous == nil || staged && r.next == nil)
}
