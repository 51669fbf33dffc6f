package recent

import (
	"slices"
	"testing"

	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// apply records an entry that changes inode index of a drive, at time 10*index.
func (l *Log) apply(index uint64, drive meta.DriveID) {
	l.Begin(Position{index, 10 * int64(index)})
	l.Add(drive, Change{File: fsevents.File{Ino: meta.Ino(index)}})
}

func (l *Log) want(t *testing.T, drive meta.DriveID, after Position, applied uint64, want ...meta.Ino) {
	t.Helper()
	changes, complete := l.After(drive, after, applied)
	var got []meta.Ino
	for _, c := range changes {
		got = append(got, c.File.Ino)
	}
	if !complete || !slices.Equal(got, want) {
		t.Errorf("after %+v: got %v, complete %v; want %v", after, got, complete, want)
	}
}

func (l *Log) wantMissed(t *testing.T, drive meta.DriveID, after Position) {
	t.Helper()
	if _, complete := l.After(drive, after, 1<<40); complete {
		t.Errorf("the changes after %+v count as complete", after)
	}
}

func TestChangesByIndexAndTime(t *testing.T) {
	l := New(1000)
	l.apply(5, 1)
	l.apply(6, 2)
	l.apply(8, 1)
	l.apply(8, 1) // again, after a discarded transaction
	l.want(t, 1, Position{Index: 4}, 8, 5, 8)
	l.want(t, 1, Position{Index: 4}, 7, 5)
	l.want(t, 1, Position{Time: 55}, 8, 8)
	l.wantMissed(t, 1, Position{Index: 3}) // from before the replica started
	l.wantMissed(t, 1, Position{Time: 49})

	l.apply(9+maxSkipped, 1) // after a snapshot
	l.wantMissed(t, 2, Position{Index: 8})
}

func TestALossConcernsOneDrive(t *testing.T) {
	l := New(0)
	l.apply(2, 1)
	_, changed := l.Watch(2)
	l.Begin(Position{3, 30})
	l.Interrupt(2)
	<-changed
	l.wantMissed(t, 2, Position{Index: 2})
	l.want(t, 2, Position{Index: 3}, 3)

	const last = 3 * generationSize
	for index := uint64(4); index <= last; index++ {
		l.apply(index, 3)
	}
	l.wantMissed(t, 1, Position{Index: 1})
	l.want(t, 1, Position{Index: 2}, last)
	l.wantMissed(t, 3, Position{Index: 4})
	l.want(t, 3, Position{Index: last - 1}, last, last)
}
