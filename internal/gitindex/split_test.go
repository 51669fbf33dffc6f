package gitindex

import "testing"

func FuzzBitmap(f *testing.F) {
	f.Add([]byte("\x00\x00\x00\x40\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x03\x00\x00\x00\x00"))
	f.Fuzz(func(t *testing.T, data []byte) {
		if bits, _, _ := parseBitmap(data, 1000); len(bits) != 1000 {
			t.Errorf("got %d bits", len(bits))
		}
	})
}
