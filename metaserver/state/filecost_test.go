package state

import (
	"fmt"
	"runtime"
	"slices"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// project is a tree of small files that an untrusted session creates and removes, as a mount does.
type project struct {
	*costWorld
	agent *costAgent
	drive meta.DriveID
	named []meta.Ino // of the records in the agent's log
	files []projectFile
	block meta.NewBlock
}

type projectFile struct {
	NameKey
	ino meta.Ino
}

const (
	projectFiles    = 2048
	filesInDir      = 16
	filesInEntry    = 128
	projectFileSize = 1000
)

func newProject(tb testing.TB, history bool) *project {
	p := &project{costWorld: newCostWorld(tb, history, 0, 1)}
	p.apply(Item{Internal: &RaiseVersion{Version: meta.ClusterV5}})
	p.mount(1)
	return p
}

func (p *project) mount(drive meta.DriveID) {
	open := meta.Open{Nonce: [16]byte{2, byte(drive)}, Capability: meta.Capability{Drive: drive, Path: "/"}}
	p.drive, p.agent = drive, &costAgent{session: p.apply(Item{Internal: &OpenSession{Open: open}}).(*meta.SessionResult)}
}

func (p *project) fork() {
	p.apply(Item{Internal: &InitFork{Drive: 2, Name: "fork", From: meta.Version{Drive: 1}}})
	p.mount(2)
}

func (p *project) log(op meta.Op) {
	p.agent.log = append(p.agent.log, meta.LogRecord{Now: p.now(), Op: op})
}

func (p *project) send() {
	a := p.agent
	item := Item{Session: a.session.Session, Epoch: 1, First: a.session.LastLogSeq + 1, Records: a.log, Check: &LogCheck{Named: p.named}}
	a.session, a.log, p.named = p.apply(item).(*meta.SessionResult), nil, nil
}

func (p *project) make(dir meta.Ino, name string, mode uint32) meta.Ino {
	a := p.agent
	if a.lastIno++; a.lastIno == 1 || a.lastIno%(1<<meta.SlotBits) == 0 {
		group, err := FirstGroup(p.apply(Item{Internal: &AllocGroups{Session: a.session.Session, N: 1}}))
		p.must(err)
		a.lastIno = meta.Ino(group << meta.SlotBits)
	}
	p.log(&meta.Make{Parent: dir, Name: name, Mode: mode, Ino: a.lastIno})
	return a.lastIno
}

// create adds the files below a new directory. Those of one entry share a block.
func (p *project) create() {
	top := p.make(meta.RootIno, fmt.Sprint("tree", p.index), meta.ModeDir|0o755)
	var dir meta.Ino
	for n := range projectFiles {
		if n%filesInDir == 0 {
			dir = p.make(top, fmt.Sprint("package", n), meta.ModeDir|0o755)
		}
		if n%filesInEntry == 0 {
			p.block = meta.NewBlock{Len: filesInEntry * projectFileSize, Acked: []chunk.ServerID{1, 2, 3}}
			copy(p.block.ID[:], fmt.Sprint("block", p.index))
		}
		name := fmt.Sprint("file", n, ".js")
		ino := p.make(dir, name, meta.ModeRegular|0o644)
		extent := meta.Extent{Kind: meta.ExtentBlock, Len: projectFileSize, Block: p.block.ID, BlockOff: uint32(n % filesInEntry * projectFileSize)}
		p.log(&meta.Write{Ino: ino, Extents: []meta.Extent{extent}, Blocks: []meta.NewBlock{p.block}})
		p.files = append(p.files, projectFile{NameKey{dir, name}, ino})
		if (n+1)%filesInEntry == 0 {
			p.send()
		}
	}
}

// copyIn adds the files as `cp` does: with inline data, and their times.
func (p *project) copyIn() {
	top := p.make(meta.RootIno, fmt.Sprint("tree", p.index), meta.ModeDir|0o755)
	data := make([]byte, projectFileSize/2)
	var dir meta.Ino
	for n := range projectFiles {
		if n%filesInDir == 0 {
			dir = p.make(top, fmt.Sprint("package", n), meta.ModeDir|0o755)
		}
		ino := p.make(dir, fmt.Sprint("file", n, ".js"), meta.ModeRegular|0o644)
		p.log(&meta.Write{Ino: ino, Extents: []meta.Extent{{Kind: meta.ExtentInline, Len: uint32(len(data)), Inline: data}}})
		p.log(&meta.SetAttr{Ino: ino, Set: meta.SetMtime | meta.SetMode, Mode: 0o644, Mtime: 1e18})
		if (n+1)%filesInEntry == 0 {
			p.send()
		}
	}
}

// remove unlinks files that the kernel forgets at once.
func (p *project) remove() {
	p.unlink(true)
	p.files = nil
}

func (p *project) unlink(forgotten bool) {
	for files := range slices.Chunk(p.files, filesInEntry) {
		for _, f := range files {
			p.log(&meta.Unlink{Parent: f.Dir, Name: f.Name})
			p.named = append(p.named, f.ino)
			if forgotten {
				p.agent.log[len(p.agent.log)-1].Forgotten = f.ino
			}
		}
		p.send()
	}
}

// removeAsOrphans unlinks the files, and then resolves the orphans as the leader does.
func (p *project) removeAsOrphans() {
	p.unlink(false)
	for files := range slices.Chunk(p.files, filesInEntry) {
		resolve := &ResolveOrphans{Drive: p.drive}
		for _, f := range files {
			resolve.Orphans = append(resolve.Orphans, OrphanPins{Ino: f.ino})
		}
		p.apply(Item{Internal: resolve})
	}
	p.files = nil
}

// fileCost is what one file costs a replica. searches are the reads that reach Badger.
type fileCost struct{ keys, gets, scans, searches, allocations float64 }

// measure starts with an empty cache.
func (p *project) measure(work func(*project)) (fileCost, time.Duration) {
	p.reopen()
	p.cost = cost{}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	start := processorTime(p.tb)
	work(p)
	used := processorTime(p.tb) - start
	runtime.ReadMemStats(&after)
	stats, err := p.db.Stats()
	p.must(err)
	each := func(total int) float64 { return float64(total) / projectFiles }
	return fileCost{each(p.keys), each(p.gets), each(p.scans), each(int(stats.Searches)), each(int(after.Mallocs - before.Mallocs))}, used / projectFiles
}

var fileWorkloads = []struct {
	name          string
	history, fork bool // the fork is of a drive with the files, and has no history itself
	work          func(*project)
	limit         fileCost
}{
	{"create", false, false, (*project).create, fileCost{keys: 3.2, gets: 8, scans: 0.01, searches: 0.03}},
	{"create with a history", true, false, (*project).create, fileCost{keys: 3.5, gets: 10, scans: 0.01, searches: 0.03}},
	{"create in a fork", true, true, (*project).create, fileCost{keys: 3.2, gets: 10, scans: 0.01, searches: 0.03}},
	{"copy into a fork", true, true, (*project).copyIn, fileCost{keys: 3.2, gets: 7, scans: 0.01, searches: 0.03}},
	{"remove", false, false, (*project).remove, fileCost{keys: 3.2, gets: 8, scans: 0.01, searches: 0.15}},
	{"remove with a history", true, false, (*project).remove, fileCost{keys: 6.5, gets: 9, scans: 0.01, searches: 0.15}},
	{"remove in a fork", true, true, (*project).remove, fileCost{keys: 3.2, gets: 15, scans: 0.01, searches: 0.15}},
	{"orphan", false, false, (*project).removeAsOrphans, fileCost{keys: 8.2, gets: 12, scans: 0.01, searches: 0.15}},
	{"orphan with a history", true, false, (*project).removeAsOrphans, fileCost{keys: 16.5, gets: 19, scans: 0.01, searches: 0.15}},
	{"orphan in a fork", true, true, (*project).removeAsOrphans, fileCost{keys: 8.2, gets: 24, scans: 0.01, searches: 0.15}},
}

func filledProject(tb testing.TB, history, fork bool) *project {
	p := newProject(tb, history)
	p.create()
	if fork {
		p.fork()
	}
	return p
}

// A file needs no scan, and only a small share of a search in Badger, even if it is inherited.
func TestFileCost(t *testing.T) {
	need.Time(t)
	for _, w := range fileWorkloads {
		t.Run(w.name, func(t *testing.T) {
			got, _ := filledProject(t, w.history, w.fork).measure(w.work)
			if got.keys > w.limit.keys || got.gets > w.limit.gets || got.scans > w.limit.scans || got.searches > w.limit.searches {
				t.Errorf("a file costs %+.2f, want at most %+v", got, w.limit)
			}
		})
	}
}

func BenchmarkFileCost(b *testing.B) {
	for _, w := range fileWorkloads {
		b.Run(w.name, func(b *testing.B) {
			var last fileCost
			var total time.Duration
			for b.Loop() {
				p := filledProject(b, w.history, w.fork)
				c, used := p.measure(w.work)
				last, total = c, total+used
				p.must(p.db.Close())
			}
			for unit, n := range map[string]float64{
				"cpu-µs": total.Seconds() * 1e6 / float64(b.N), "keys": last.keys, "gets": last.gets, "scans": last.scans, "searches": last.searches, "allocs": last.allocations,
			} {
				b.ReportMetric(n, unit+"/file")
			}
		})
	}
}
