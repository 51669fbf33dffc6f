package process

import (
	"math/rand/v2"
	"strings"
	"testing"
)

// A log must keep the newest bytes of each stream, and a reader must see
// everything in order, whatever the sizes of the writes.
func TestLogAgainstModel(t *testing.T) {
	const limit = 200 << 10
	for seed := range uint64(20) {
		random := rand.New(rand.NewPCG(seed, 1))
		log := newLog(limit)
		var model [2]strings.Builder
		var merged, read strings.Builder
		var at Cursor
		for range 200 {
			s := Stream(random.IntN(2))
			data := strings.Repeat(string(rune('a'+random.IntN(26))), random.IntN(5000))
			log.write(s, []byte(data))
			model[s].WriteString(data)
			merged.WriteString(data)
			if random.IntN(3) == 0 {
				pieces, next, _ := log.Since(at)
				at = next
				for _, p := range pieces {
					read.Write(p.Data)
				}
			}
		}
		pieces, _, more := log.Since(at)
		for _, p := range pieces {
			read.Write(p.Data)
		}
		if read.String() != merged.String() {
			t.Fatalf("seed %d: a reader saw %d bytes, %d were written", seed, read.Len(), merged.Len())
		}
		for s := range model {
			got, want := log.Tail(Stream(s), limit), model[s].String()
			if notice, rest, truncated := strings.Cut(got, "\n"); truncated || got != want {
				if got = rest; notice+"\n" != truncationNotice(int64(len(want)-len(got))) {
					t.Fatalf("seed %d: %d of %d bytes follow %.60q", seed, len(got), len(want), notice)
				}
			}
			if !strings.HasSuffix(want, got) || len(want) > limit && len(got) < limit-2*chunkBytes || len(want) < limit/2 && got != want {
				t.Fatalf("seed %d: kept %d of %d bytes of %v", seed, len(got), len(want), Stream(s))
			}
		}
		if n := log.size(); n > 2*limit {
			t.Fatalf("seed %d: holds %d bytes", seed, n)
		}
		if got := log.Merged(100); got != truncationNotice(int64(merged.Len()-100))+merged.String()[merged.Len()-100:] {
			t.Fatalf("seed %d: the newest 100 bytes are wrong", seed)
		}
		select {
		case <-more:
			t.Fatal("told of more without a write")
		default:
		}
		log.write(Stdout, []byte("x"))
		<-more
	}
}

func TestSlowReaderSeesTruncation(t *testing.T) {
	log := newLog(chunkBytes)
	log.write(Stdout, []byte("read"))
	_, at, _ := log.Since(Cursor{})
	log.write(Stdout, []byte("lost"))
	log.write(Stdout, make([]byte, chunkBytes))
	pieces, _, _ := log.Since(at)
	if len(pieces) != 2 || string(pieces[0].Data) != "\n[output truncated: 4 bytes omitted]\n" {
		t.Fatalf("%d pieces, the first is %.60q", len(pieces), pieces[0].Data)
	}
}
