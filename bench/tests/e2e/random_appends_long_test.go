//go:build long

package e2e

import (
	"bytes"
	"fmt"
	"os"
	"sync/atomic"
)

// randomAppends has three mounts append records to one file, which the kernel splits into pieces. One mount is append-only.
type randomAppends struct {
	*randomRun
	drive      *randomDrive
	appendOnly string
	files      []*os.File // they stay open, so that no rollback may take records back
	writers    []*backgroundLoop
	reported   atomic.Int64
}

const appendsFile = "/records"

func startAppends(r *randomRun, d *randomDrive) randomProgram {
	a := &randomAppends{randomRun: r, drive: d, appendOnly: r.c.Mount(d.name, r.newName("mount"), "--append-only")}
	r.do("drive", "set", d.name, "--max-bandwidth", "8M") // keeps the file small, and an append in progress
	for i, dir := range append(d.mounts[:], a.appendOnly) {
		record := bytes.Repeat([]byte{byte('a' + i)}, 1<<20+r.IntN(2<<20))
		copy(record, fmt.Sprint(len(record), " "))
		record[len(record)-1] = '\n'
		f, err := os.OpenFile(dir+programDir+appendsFile, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
		noError(r.t, err)
		a.files = append(a.files, f)
		a.writers = append(a.writers, r.repeat(func() error {
			_, err := f.Write(record)
			if err == nil {
				a.reported.Add(1)
			}
			return err
		}))
	}
	return a
}

func (a *randomAppends) advance() { a.writers[len(a.writers)-1].advance() }

func (a *randomAppends) expectation() func(string) {
	missing := a.reported.Load()
	return func(dir string) {
		a.t.Helper()
		for line := range bytes.Lines([]byte(read(a.t, dir+appendsFile))) {
			if !bytes.HasPrefix(line, fmt.Appendf(nil, "%d ", len(line))) {
				a.t.Fatalf("%s: a record of %d bytes starts with %.12q", dir, len(line), line)
			}
			missing--
		}
		if missing > 0 {
			a.t.Fatalf("%s lacks %d records", dir, missing)
		}
	}
}

func (a *randomAppends) finish() {
	a.do("drive", "set", a.drive.name, "--max-bandwidth", "none")
	for i, w := range a.writers {
		w.stop()
		noError(a.t, a.files[i].Close())
	}
	a.expectation()(a.drive.mounts[0] + programDir)
	a.do("umount", a.appendOnly)
}

// runShort does nothing, because a refused piece leaves a part of a record.
func (a *randomAppends) runShort(func() func()) {}
