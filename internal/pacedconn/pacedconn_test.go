package pacedconn

import (
	"io"
	"net"
	"testing"
	"time"
)

// Package blockrelay tests the pace and the heartbeats.
func FuzzRead(f *testing.F) {
	f.Add([]byte("\x00\x00\x00\x02\xff\x00\x00\x00\x00\x00\x00\x00hi"))
	f.Fuzz(func(t *testing.T, frames []byte) {
		near, far := net.Pipe()
		go func() {
			_, _ = far.Write(frames)
			far.Close()
		}()
		c := New(near, time.Minute)
		defer c.Close()
		if data, _ := io.ReadAll(c); len(data) > max(len(frames)-headerSize, 0) {
			t.Errorf("%d bytes of data from %d bytes of frames", len(data), len(frames))
		}
	})
}
