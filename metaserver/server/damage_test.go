package server

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// Another replica can answer a read that meets a damaged table, so the mount must get no error for it.
func TestDamagedLeaderSendsItsReadersAway(t *testing.T) {
	need.Time(t)
	w := newWorld(t)
	se := w.open(w.drive("d"))
	var files []meta.Ino
	var tables []string
	for len(tables) < 2 { // the first is then complete
		ino, data := se.file(fmt.Sprint(len(files))), make([]byte, meta.MaxInline)
		rand.Read(data)
		se.do(&meta.Write{Ino: ino, Extents: []meta.Extent{{Kind: meta.ExtentInline, Len: meta.MaxInline, Inline: data}}})
		files, tables = append(files, ino), must(filepath.Glob(w.srv.cfg.Dir+"/group-1/state/*/*.sst"))
	}
	table := must(os.OpenFile(tables[0], os.O_WRONLY, 0))
	_, err := table.WriteAt(make([]byte, 1<<20), 1<<20)
	if err := errors.Join(err, table.Close()); err != nil {
		t.Fatal(err)
	}

	for _, ino := range files {
		se.lastOp++
		// If the scrub was first, sending fails, and Recv has the reason.
		_ = se.s.Send([][]byte{meta.EncodeFrame(nil, &meta.OpFrame{ID: se.lastOp, Op: &meta.ReadMap{Ino: ino, Len: meta.MaxInline}})})
		switch f := recv[meta.Frame](se).(type) {
		case *meta.NotLeader:
			if err := w.srv.replicas.get(1).group.Err(); !errs.Is(err, errs.Corrupt) {
				t.Errorf("the replica has stopped with %v", err)
			}
			return
		case *meta.Reply:
			if _, err := f.Outcome.Unpack(); err != nil {
				t.Fatalf("the mount got the error: %v", err)
			}
		}
	}
	t.Error("no read has met the damage")
}
