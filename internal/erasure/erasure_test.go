package erasure

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
)

// Stored shards must stay readable with any later version of the library.
func TestLayoutIsFixed(t *testing.T) {
	shards, err := Scheme{4, 2}.Split([]byte("seven b"))
	if got := fmt.Sprintf("%x", shards); err != nil || got != "[7365 7665 6e20 6200 a15c 929c]" {
		t.Errorf("%s, %v", got, err)
	}
}

func TestAnyDataShardsSuffice(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	for range 200 {
		s := Scheme{uint8(2 + r.IntN(MaxData-1)), uint8(1 + r.IntN(MaxParity))}
		block := make([]byte, 1+r.IntN(300))
		rand.NewChaCha8([32]byte{byte(len(block))}).Read(block)
		shards, err := s.Split(block)
		if err != nil || len(shards[0]) != s.ShardSize(len(block)) {
			t.Fatalf("%v of %d bytes: %v", s, len(block), err)
		}
		for _, i := range r.Perm(s.Shards())[:s.Parity] {
			shards[i] = nil
		}
		if err := s.Recover(shards); err != nil || !bytes.HasPrefix(bytes.Join(shards, nil), block) {
			t.Fatalf("%v of %d bytes: %v", s, len(block), err)
		}
	}
}

func FuzzParse(f *testing.F) {
	for text, valid := range map[string]bool{"4+2": true, " 16 + 4 ": true, "1+2": false, "4+0": false, "17+1": false, "260+2": false, "4": false, "": false} {
		if _, err := Parse(text); (err == nil) != valid {
			f.Errorf("%q: %v", text, err)
		}
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if s, err := Parse(text); err == nil {
			if again, err := Parse(s.String()); again != s || !s.Valid() {
				t.Errorf("%q is %v, then %v: %v", text, s, again, err)
			}
		}
	})
}
