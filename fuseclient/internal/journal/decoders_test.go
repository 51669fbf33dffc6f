package journal

import (
	"bytes"
	"testing"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

func FuzzDecoders(f *testing.F) {
	unlink := &meta.Unlink{Parent: 1, Name: "x"}
	for kind := kindSession; kind <= kindWriteInBuffer; kind++ {
		e := entry{
			kind: kind, id: 1, seq: 2, inos: []meta.Ino{3}, record: meta.LogRecord{Op: unlink}, frame: meta.OpFrame{Op: unlink},
			write: core.BufferedWrite{Ino: 4}, outcome: meta.Outcome{Result: &meta.EmptyResult{}}, locks: []meta.FileLock{{Ino: 5}},
		}
		f.Add(append(e.encode(nil), "data"...))
	}
	replace := entry{kind: kindOp, frame: meta.OpFrame{Op: &meta.Link{Replace: true}}} // needs a later frame version
	f.Add(replace.encode(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		e, err := decode(b)
		if err != nil || b[4] < meta.FrameVersion {
			return
		}
		first := append(e.encode(nil), e.write.Data...)
		again, err := decode(first)
		if err != nil || !bytes.Equal(first, append(again.encode(nil), again.write.Data...)) {
			t.Errorf("%+v does not survive encoding: %v", e, err)
		}
	})
}
