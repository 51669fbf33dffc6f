package store

import (
	"bytes"
	"fmt"
	"maps"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"agentdrive/internal/testing/powercut"
)

// Each commit moves a key and writes its own index, while the buffer is emptied several times.
func TestReadersSeeWholeCommits(t *testing.T) {
	s, padding := open(t, t.TempDir()), strings.Repeat(" ", bufferBytes/100)
	commit1(t, s, 1, "index", "1", "moved/1", padding)
	const last = 1000
	var readers errgroup.Group
	for range 2 {
		readers.Go(func() error {
			for at := uint64(0); at < last; {
				v, err := s.View()
				if err != nil {
					return err
				}
				var got []string
				err = v.Scan(nil, nil, func(key, val []byte) bool {
					got = append(got, fmt.Sprintf("%s=%s", key, bytes.TrimSpace(val)))
					return true
				})
				at = v.Applied().Index
				v.Release()
				if want := fmt.Sprintf("[index=%d moved/%[1]d=]", at); err != nil || fmt.Sprint(got) != want {
					return fmt.Errorf("got %v and the error %v, want %s", got, err, want)
				}
			}
			return nil
		})
	}
	for index := uint64(2); index <= last; index++ {
		tx, err := s.Begin()
		check(t, err)
		tx.Set([]byte("index"), fmt.Append(nil, index))
		tx.Delete(fmt.Append(nil, "moved/", index-1))
		tx.Set(fmt.Append(nil, "moved/", index), []byte(padding))
		check(t, tx.Commit(index, 1))
	}
	check(t, readers.Wait())
	if base := s.gen.buffer.base; base < last-100 {
		t.Errorf("Badger has only the commits up to %d", base)
	}
}

func TestBufferedCommitsAreExportedAndFlushed(t *testing.T) {
	dir := t.TempDir()
	s, want := open(t, dir), map[string]string{"a": "2", "b": "1", "c": "2"}
	commit1(t, s, 1, "a", "1", "b", "1")
	emptyBuffer(t, s)
	commit1(t, s, 2, "a", "2", "c", "2")
	var stream bytes.Buffer
	v := mustView(t, s)
	check(t, v.Export(&stream))
	v.Release()
	restored := open(t, t.TempDir())
	check(t, restored.Restore(&stream))

	check(t, s.Flush())
	cut := powercut.Copy(t, dir)
	for name, s := range map[string]*Store{"a restore": restored, "a flush and a power cut": open(t, cut)} {
		v := mustView(t, s)
		if got := contents(t, v); !maps.Equal(got, want) || v.Applied().Index != 2 {
			t.Errorf("after %s, commit %d has %v", name, v.Applied().Index, got)
		}
		v.Release()
	}
}
