package share

import (
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
)

func TestQueueDividesByDriveAndThenBySession(t *testing.T) {
	const size, requests = budget / 16, 40
	flood := chunk.Owner{Drive: 1, Session: 1}
	for want, others := range map[int][]chunk.Owner{
		requests: nil,
		8:        {{Drive: 2, Session: 2}, {Drive: 2, Session: 3}},
		4:        {{Drive: 2, Session: 2}, {Drive: 1, Session: 3}},
	} {
		var q Queue
		for _, o := range others {
			q.MarkActive(0, o)
		}
		var waiting []<-chan struct{}
		for range requests {
			if ready := q.Enter(0, flood, size); ready != nil {
				waiting = append(waiting, ready)
			}
		}
		if got := requests - len(waiting); got != want {
			t.Errorf("beside %v: %d requests run, want %d", others, got, want)
		}
		newcomer := chunk.Owner{Drive: 9, Session: 9}
		if q.Enter(0, newcomer, budget) != nil {
			t.Error("a first request waits")
		}
		q.Leave(0, newcomer, budget)
		q.Leave(time.Second, flood, size)
		for _, ready := range waiting {
			select {
			case <-ready:
			default:
				t.Fatal("a request waits although the others are idle")
			}
		}
	}
}

func TestMeter(t *testing.T) {
	var m Meter
	reader, exempt, other := chunk.Owner{Group: 1, Drive: 1, Session: 1}, chunk.Owner{Group: 1, Drive: 1, Session: 2}, chunk.Owner{Group: 1, Drive: 2, Session: 3}
	allowances := []chunk.Allowance{{Drive: 1, Rate: 1000, Exempt: []uint64{2}}}
	m.Exchange(0, 1, allowances)
	for now := time.Duration(0); now < time.Second; now += time.Millisecond {
		m.Read(now, reader, 100)
	}
	reads := m.Exchange(time.Second, 1, allowances)
	if want := (chunk.Reads{Drive: 1, Session: 1, Bytes: 1000, Charged: 1000, Refused: true}); len(reads) != 1 || reads[0] != want {
		t.Errorf("reads %+v, want %+v", reads, want)
	}
	if m.Read(time.Second, reader, 1) || !m.Read(time.Second, exempt, 1) || !m.Read(time.Second, other, 1) {
		t.Error("the reads that the leader did not know must delay just their drive")
	}
	if !m.Read(2*time.Second, reader, 1<<20) || !m.Read(time.Second+allowanceTTL, reader, 1) {
		t.Error("a read is refused without debt, or without a leader")
	}
}
