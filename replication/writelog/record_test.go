package writelog

import (
	"bytes"
	"testing"
)

func FuzzDecode(f *testing.F) {
	record := appendChange(appendChange(nil, Change{Off: 4096, Len: 3, Data: []byte("abc")}), Change{Off: 1, Len: 1 << 40})
	for n := range len(record) + 1 {
		f.Add(record[:n])
	}
	f.Fuzz(func(t *testing.T, record []byte) {
		changes, err := Decode(record)
		if err != nil {
			return
		}
		again := EmptyRecord()
		for _, c := range changes {
			again = appendChange(again, c)
		}
		if !bytes.Equal(again, record) {
			t.Fatalf("%x decodes to %v, which encodes to %x", record, changes, again)
		}
	})
}
