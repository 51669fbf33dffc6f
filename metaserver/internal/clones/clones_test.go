package clones

import (
	"fmt"
	"slices"
	"testing"
)

// client is a Sender with its current stream.
type client struct {
	*Sender
	stream [16]byte
}

func (c *client) reconnect(t *testing.T) *Claim {
	t.Helper()
	var header []byte
	c.stream, header = c.Begin()
	claim, err := DecodeClaim(header)
	if err != nil {
		t.Fatal(err)
	}
	return claim
}

// send returns the position of a server that receives the message.
func (c *client) send(message string) Position {
	c.Sending(c.stream, []byte(message))
	return c.streams[len(c.streams)-1].Position
}

func (c *client) clone() *client {
	streams := slices.Clone(c.streams)
	for i := range streams {
		streams[i].sums = slices.Clone(streams[i].sums)
	}
	return &client{&Sender{streams: streams}, c.stream}
}

func connected(t *testing.T) (*client, Position) {
	c := &client{Sender: new(Sender)}
	c.reconnect(t)
	p := c.send("open")
	c.Welcomed(c.stream)
	return c, p
}

func TestTrueClientIsAccepted(t *testing.T) {
	for _, lost := range []int{0, 1, maxSums, 5 * maxSums} {
		for _, attempts := range []int{0, 1, 3 * maxStreams} {
			c, server := connected(t)
			for i := range lost {
				c.send(fmt.Sprint(i))
			}
			for range attempts {
				c.reconnect(t)
				c.send("resume")
			}
			if !c.reconnect(t).Includes(server) {
				t.Errorf("refused after %d lost messages and %d failed streams", lost, attempts)
			}
		}
	}
}

func TestCopyIsRefused(t *testing.T) {
	original, server := connected(t)
	idle, busy, twin := original.clone(), original.clone(), original.clone()
	if !twin.reconnect(t).Includes(server) {
		t.Error("the first copy to reconnect is refused")
	}
	if original.clone().reconnect(t).Includes(twin.send("resume")) {
		t.Error("the second copy to reconnect is accepted")
	}
	server = original.send("mkdir a")
	busy.send("mkdir b")
	busy.send("mkdir c")
	if idle.reconnect(t).Includes(server) || busy.reconnect(t).Includes(server) {
		t.Error("a copy is accepted after the original has gone on")
	}
}

func TestOldStreamCannotSend(t *testing.T) {
	c, _ := connected(t)
	old := c.stream
	c.reconnect(t)
	if c.Sending(old, []byte("late")) {
		t.Error("a message may be sent that the new stream's claim lacks")
	}
}

func FuzzDecodeClaim(f *testing.F) {
	var h Sender
	stream, _ := h.Begin()
	h.Sending(stream, []byte("open"))
	_, header := h.Begin()
	f.Add(header, uint64(1))
	f.Fuzz(func(t *testing.T, b []byte, count uint64) {
		if claim, err := DecodeClaim(b); err == nil {
			for _, s := range claim.earlier {
				claim.Includes(Position{Stream: s.Stream, Count: count})
			}
		}
	})
}
