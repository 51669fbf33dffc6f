package harness

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// sharedCounter has every mount increment one counter under a lock.
func sharedCounter(base *trial) {
	t := newSharingTrial(base)
	o := t.allWriters("flock + increment", "of one counter", incrementCounter)
	t.do(func() error { return checkCounter(o) })
}

func incrementCounter(t *sharingTrial, c *caller, dir string, _ int) step {
	file := t.openLog(c, dir, unix.O_RDWR|unix.O_CREAT)
	return func(int) error {
		if err := file.flock(unix.LOCK_EX); err != nil {
			return err
		}
		var value [8]byte // an empty file counts as 0
		transfer := func(name string, f func(int, []byte, int64) (int, error)) error {
			return c.call(name, file.path, func() error {
				_, err := f(file.fd, value[:], 0)
				return err
			})
		}
		err := transfer("pread", unix.Pread)
		if err == nil {
			binary.LittleEndian.PutUint64(value[:], binary.LittleEndian.Uint64(value[:])+1)
			err = transfer("pwrite", unix.Pwrite)
		}
		return errors.Join(err, file.flock(unix.LOCK_UN))
	}
}

func checkCounter(o outcome) error {
	data, err := os.ReadFile(o.dir + "/log")
	var value [8]byte
	copy(value[:], data)
	if n := binary.LittleEndian.Uint64(value[:]); err == nil && n != uint64(o.allRounds()) {
		return fmt.Errorf("the counter is %d after %d increments", n, o.allRounds())
	}
	return err
}

// sharedLog has half of the mounts append to a log that the others follow.
func sharedLog(base *trial) {
	t := newSharingTrial(base)
	for _, o := range t.besideReaders("append to a log, half of the mounts", len(t.mounts)/2, appendRecords, followLog) {
		t.checkLog(o)
	}
}

// awaitedFile has one mount change a directory in which the others look for a missing file.
// In the end it creates the file, which every mount must then see.
func awaitedFile(base *trial) {
	t := newSharingTrial(base)
	for _, o := range t.besideReaders("change the directory of a missing file", 1, churnNames, pollMissingFile) {
		file := o.dir[len(t.dir):] + "/ready"
		t.do(func() error { return os.WriteFile(t.dir+file, nil, 0o644) })
		t.do(t.repeat(len(t.mounts), func(i int) error { return stat(t.mounts[i] + file) }))
	}
}

func pollMissingFile(_ *sharingTrial, c *caller, dir string, _ int) step {
	path := dir + "/ready"
	return func(int) error {
		var st unix.Stat_t
		switch err := c.call("stat", path, func() error { return unix.Stat(path, &st) }); {
		case err == nil:
			return fmt.Errorf("%s exists before it was created", path)
		case !errors.Is(err, fs.ErrNotExist):
			return err
		}
		return nil
	}
}
