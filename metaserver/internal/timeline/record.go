package timeline

import (
	"cmp"
	"encoding/binary"
	"strings"
	"time"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

const (
	// maxRecords ends an interval, so that a query reads little besides its answer.
	maxRecords = 1024
	// timePrecision is how old the time of a record may be before a further write updates it.
	timePrecision = int64(time.Second)
)

// Recorder records the operations of one Raft entry on one drive. Nothing else may use the
// drive's history, or change the drive, until Flush.
type Recorder struct {
	*Timeline
	tx    kv.Tx
	now   int64
	paths *tree.PathFinder
	// modified says that Flush has to write the head, and the unsaved batches.
	modified bool
	unsaved  []*batch
	// These are of the newest interval.
	head    *layers.View       // nil until an operation needs it
	last    map[string]*record // by path; nil if there is none
	batches map[string]*batch  // by directory; likewise
	indexed map[subject]bool   // directories
}

// NewRecorder takes a timeline that is on. now is the leader's time, and names may be nil.
func NewRecorder(tx kv.Tx, t *Timeline, now int64, names *tree.NameCache) *Recorder {
	return &Recorder{
		Timeline: t, tx: tx, now: max(now, t.Changed, t.Began), paths: tree.NewPathFinder(tx, tree.Space{Layer: t.Layer}, names),
		last: map[string]*record{}, batches: map[string]*batch{}, indexed: map[subject]bool{},
	}
}

// beginInterval takes a moment.
func (r *Recorder) beginInterval() error {
	if err := r.Flush(); err != nil {
		return err
	}
	at, err := layers.AddPin(r.tx, r.Layer, layers.Origin{})
	if err != nil {
		return err
	}
	return r.addMoment(moment{Pin: at.Pin, Changed: r.Changed, Taken: r.now})
}

func (r *Recorder) addMoment(m moment) error {
	r.Last++
	r.Began, r.Records, r.Author, r.Exclusive, r.Sealed = m.Taken, 0, "", false, false
	clear(r.last)
	clear(r.batches)
	clear(r.indexed)
	store(r.tx, r.momentKey(r.Last), &m)
	r.modified = true
	return r.Flush()
}

// Flush writes what has been recorded.
func (r *Recorder) Flush() (err error) {
	if r.head != nil {
		err, r.head = r.head.Flush(r.tx), nil
	}
	if !r.modified {
		return err
	}
	for _, b := range r.unsaved {
		val := wire.Marshal(nil, recordVersion, b)
		r.tx.Set(b.key, val)
		r.Bytes += uint64(len(b.key)+len(val)) - uint64(b.stored)
		b.stored, b.dirty = len(b.key)+len(val), false
		b.size = b.stored
	}
	r.unsaved, r.modified = nil, false
	r.save(r.tx)
	return err
}

func (r *Recorder) saveLater(b *batch) {
	if !b.dirty {
		b.dirty, r.unsaved = true, append(r.unsaved, b)
	}
}

// Execute runs apply, which executes op, and records what it has changed. It first takes a moment
// if op could not be told apart from the changes since the last one.
func (r *Recorder) Execute(author string, op meta.Op, apply func(head *layers.View) (meta.Result, error)) (meta.Result, error) {
	change, err := r.paths.Before(op)
	if err != nil {
		return nil, err
	} else if change == nil {
		return r.run(apply)
	}
	// A hard link has other paths, and a directory's rename changes those of all that is in it.
	exclusive, alone := change.Linked, change.Op == meta.Renamed && change.Dir
	ends, err := r.endsInterval(author, change)
	if r.Records > 0 && (ends || alone || exclusive && r.Author != author) && err == nil {
		err = r.beginInterval()
	}
	if err != nil {
		return nil, err
	}
	res, err := r.run(apply)
	if err != nil || !r.paths.After(change, res) {
		return res, err
	}
	if err := r.add(author, "", change); err != nil {
		return nil, err
	}
	r.Exclusive, r.Sealed = r.Exclusive || exclusive, alone
	return res, nil
}

func (r *Recorder) run(apply func(head *layers.View) (meta.Result, error)) (_ meta.Result, err error) {
	if r.head == nil {
		if r.head, err = layers.Open(r.tx, layers.Point{Layer: r.Layer, Pin: layers.Head}); err != nil {
			return nil, err
		}
		if r.head != nil {
			r.head.Defer()
		}
	}
	return apply(r.head)
}

func (r *Recorder) endsInterval(author string, c *tree.NameChange) (bool, error) {
	if r.Sealed || r.Exclusive && r.Author != author || r.Records >= maxRecords || r.now-r.Began >= int64(meta.HistoryInterval) {
		return true, nil
	}
	for _, path := range []string{c.Path, cmp.Or(c.OldPath, c.Path)} {
		if last, err := r.lastRecord(truncate(path)); err != nil || last != nil && last.Author != author {
			return true, err
		}
	}
	return false, nil
}

// truncate keeps a path within the size of a key.
func truncate(path string) string {
	if len(path) <= meta.MaxPath {
		return path
	}
	return path[:strings.LastIndexByte(path[:meta.MaxPath], '/')]
}

// lastRecord returns the last record of a path in the newest interval, or nil.
func (r *Recorder) lastRecord(path string) (*record, error) {
	last, known := r.last[path]
	if known {
		return last, nil
	}
	b, err := r.batchAbove(path)
	if err == nil && (b == nil || !b.open) {
		var position []byte
		if position, _, err = r.tx.Get(r.indexKey("", path, r.Last)); err == nil {
			last, err = r.indexedRecord(r.Last, path, position)
		}
	}
	if last == nil {
		last = b.last(path)
	}
	r.last[path] = last
	return last, err
}

// batchAbove returns the batch of the directory above a path in the newest interval, or nil.
func (r *Recorder) batchAbove(path string) (b *batch, err error) {
	if path == "" {
		return nil, nil
	}
	dir := parent(path)
	b, known := r.batches[dir]
	if !known {
		b, err = loadBatch(r.tx, r.batchKey(r.Last, dir))
		r.batches[dir] = b
	}
	return b, err
}

func (r *Recorder) indexedRecord(interval uint64, path string, indexValue []byte) (*record, error) {
	if len(indexValue) == 0 {
		return nil, nil
	}
	b, err := loadBatch(r.tx, r.recordKey(interval, path, binary.BigEndian.Uint32(indexValue)))
	if err != nil {
		return nil, err
	}
	return b.last(path), nil
}

func (r *Recorder) add(author, via string, c *tree.NameChange) error {
	if r.Records == 0 {
		r.Author, r.Began = author, r.now
	} else if r.Author != author {
		r.Author = ""
	}
	r.Changed, r.modified = r.now, true
	rec := record{Ino: c.Ino, Truncated: max(len(c.Path), len(c.OldPath)) > meta.MaxPath, TimelineEntry: meta.TimelineEntry{
		Time: r.now, First: r.now, Author: author, Via: via, Op: c.Op, Dir: c.Dir,
		Path: meta.RawPath(truncate(c.Path)), OldPath: meta.RawPath(truncate(c.OldPath)),
	}}
	if (c.Op == meta.Written || c.Op == meta.AttrsSet) && via == "" {
		if joined, err := r.join(&rec); joined || err != nil {
			return err
		}
	} else if c.Op == meta.Renamed {
		departure := rec
		departure.Departure = true
		if err := r.append(departure); err != nil {
			return err
		}
	}
	return r.append(rec)
}

// join makes a write part of the file's last record, if that is in this interval. Otherwise it may supersede that.
func (r *Recorder) join(rec *record) (joined bool, _ error) {
	last, err := r.lastRecord(rec.path())
	if err != nil {
		return false, err
	} else if last == nil {
		return false, r.supersede(rec)
	}
	if last.Ino != rec.Ino || last.Op == meta.Renamed || last.Op == meta.Removed {
		return false, nil
	}
	if upgrade := last.Op == meta.AttrsSet && rec.Op == meta.Written; upgrade || r.now-last.Time >= timePrecision {
		last.Time = r.now
		if upgrade {
			last.Op = meta.Written
		}
		r.saveLater(last.batch)
	}
	return true, nil
}

func (r *Recorder) supersede(rec *record) error {
	if rec.Op != meta.Written || rec.Truncated {
		return nil
	}
	var interval uint64
	var position []byte
	err := r.tx.Scan(r.indexKey("", rec.path(), r.Last), r.indexKey("", rec.path(), r.First-1), func(key, val []byte) bool {
		interval, position = intervalOf(key), append(position, val...)
		return false
	})
	last, loadErr := r.indexedRecord(interval, rec.path(), position)
	if err := cmp.Or(err, loadErr); err != nil || last == nil {
		return err
	}
	if last.Op == meta.Written && last.Ino == rec.Ino && last.Author == rec.Author && last.Via == "" {
		if last.Continues != 0 {
			r.deleteContinuation(r.tx, interval, last)
		}
		last.Superseded, rec.First, rec.Continues = true, last.First, interval
		r.saveLater(last.batch)
	}
	return nil
}

func (r *Recorder) append(rec record) error {
	path := rec.path()
	above, err := r.batchAbove(path)
	if err == nil && rec.Op == meta.Created && rec.Dir && !rec.Truncated {
		err = r.openBatch(path, rec.Author)
	}
	if err != nil {
		return err
	}
	r.Records++
	r.Entries++
	previous := r.last[path]
	rec.position, r.last[path] = r.Records, &rec
	if above != nil && above.open {
		r.saveLater(above)
		// A later write must find the record of an earlier one in the index.
		isWrite := rec.Op == meta.Written || rec.Op == meta.AttrsSet
		if above.open = above.author == rec.Author && above.size < maxBatchBytes && !isWrite; above.open {
			above.add(&rec)
			return nil
		}
	}
	b := &batch{key: r.recordKey(r.Last, path, rec.position)}
	b.add(&rec)
	r.saveLater(b)
	r.tx.Set(r.indexKey("", path, r.Last), binary.BigEndian.AppendUint32(nil, rec.position))
	if previous != nil && previous.batch != above { // it has the same author, and keys that stay
		return nil
	}
	return r.index(&rec)
}

// openBatch gives a new directory a batch, unless its path has a record in this interval already.
func (r *Recorder) openBatch(dir, author string) error {
	last, err := r.lastRecord(dir)
	if last != nil || err != nil {
		return err
	}
	r.batches[dir] = &batch{key: r.batchKey(r.Last, dir), author: author, open: true}
	r.saveLater(r.batches[dir])
	return r.indexBatch(dir)
}

// Patch is the changes in a page of a merge's patch, as the leader has planned them.
type Patch struct {
	Author, Via string
	Undone      Undone
	Changes     []tree.NameChange
}

// Wire codes the fields in order.
func (p *Patch) Wire(c *wire.Coder) {
	c.String(&p.Author)
	c.String(&p.Via)
	p.Undone.Wire(c)
	wire.List(c, &p.Changes, func(c *wire.Coder, x *tree.NameChange) {
		c.String((*string)(&x.Op))
		c.String(&x.Path)
		c.String(&x.OldPath)
		c.Bool(&x.Dir)
	})
}

// BeginPatch must come before the first page of a patch is applied.
func (r *Recorder) BeginPatch() error {
	if r.Records == 0 {
		return nil
	}
	return r.beginInterval()
}

// AddPatch records changes of the patch that has begun. No state within it is a moment.
func (r *Recorder) AddPatch(p *Patch) error {
	if err := r.noteUndone(p.Undone); err != nil {
		return err
	}
	for i := range p.Changes {
		if r.Records >= maxRecords {
			m, err := r.moment(r.tx, r.Last)
			if err == nil {
				err = layers.Retain(r.tx, layers.Point{Layer: r.Layer, Pin: m.Pin})
			}
			if err != nil {
				return err
			}
			m.Continues = true
			if err := r.addMoment(m); err != nil {
				return err
			}
		}
		if err := r.add(p.Author, p.Via, &p.Changes[i]); err != nil {
			return err
		}
		r.Sealed = true
	}
	return r.Flush()
}
