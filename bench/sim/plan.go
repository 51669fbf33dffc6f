package sim

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
)

// Kind says what a step of a plan does.
type Kind uint8

// Requests of applications, by way of the kernel of Step.Client.
const (
	Lookup Kind = iota
	Create
	Mkdir
	Symlink
	Unlink
	Rmdir
	Rename
	Link
	Chmod
	Truncate
	SetXattr
	RemoveXattr
	GetAttr
	Readlink
	ReadDir
	GetXattr
	ListXattr
	StatFS
	Open
	Write
	WriteSync
	Append
	Read
	Fsync
	Close
	SyncAll
	Forget
	Cancel
	Unmount // the mount is shut down, whatever is open
	// Of advisory locks and mappings, in wide plans only (wide.go).
	Lock
	Unlock
	GetLock
	Load
	Store
	Msync
	// Of a database's connection A (databases.go).
	queryStep
	commitStep
	checkpointStep
	disconnectStep
	// Faults.
	Crash       // node A, for D
	Isolate     // node A from the other nodes, for D
	PauseNode   // node A, for D
	Elect       // node A
	Split       // the leader loses the others and half of the clients, for D, and does not notice
	Relapse     // the leader stalls for D, another leads meanwhile, then it again
	LoseEntry   // the leader's next proposals come to nothing
	Partition   // client Client from node A, for D
	Break       // the stream of Client
	PauseClient // Client, for D
	BlocksDown  // no quorum of chunk servers, for D
	BlocksFull  // the next puts are refused
	EndSession  // an administrator ends the session of Client
	Kill        // the daemon of Client dies; the next one starts after D
	DisksFull   // chunk servers refuse every put for D; in wide plans only
	kinds
)

var kindNames = [kinds]string{
	"lookup", "create", "mkdir", "symlink", "unlink", "rmdir", "rename", "link", "chmod", "truncate",
	"setxattr", "removexattr", "getattr", "readlink", "readdir", "getxattr", "listxattr", "statfs", "open",
	"write", "writesync", "append", "read", "fsync", "close", "syncall", "forget", "cancel", "unmount",
	"lock", "unlock", "getlock", "load", "store", "msync",
	"query", "commit", "checkpoint", "disconnect",
	"CRASH", "ISOLATE", "PAUSE-NODE", "ELECT", "SPLIT", "RELAPSE", "LOSE-ENTRY", "PARTITION",
	"BREAK", "PAUSE-CLIENT", "BLOCKS-DOWN", "BLOCKS-FULL", "END-SESSION", "KILL", "DISKS-FULL",
}

// Step is one element of a plan. What A, B and C choose depends on what exists
// when the step comes.
type Step struct {
	At      int64 // virtual nanoseconds
	Kind    Kind
	Client  int
	A, B, C uint32
	D       int64 // duration of a fault
}

// String gives a line for people and for ParsePlan.
func (x Step) String() string {
	if x.Kind >= Crash {
		return fmt.Sprintf("%.9f c%d %s %d %d %d for %.9f", float64(x.At)/1e9, x.Client, kindNames[x.Kind], x.A, x.B, x.C, float64(x.D)/1e9)
	}
	return fmt.Sprintf("%.9f c%d %s %d %d %d", float64(x.At)/1e9, x.Client, kindNames[x.Kind], x.A, x.B, x.C)
}

// Strike is a fault that hits a client not at a moment but at a point of its
// work: after so many effects of its core.
type Strike struct {
	Client, Point int
	Kind          Kind // Kill, in the middle of a step, or PauseClient, behind it
	D             int64
}

// Plan is all that decides a run.
type Plan struct {
	Untrusted bool // most mounts lack the cluster key
	Liar      bool // a modified client is beside them

	Seed    uint64
	Clients int
	Leases  bool   // the clients ask for leases
	Slow    bool   // kernels and daemons are slow to handle replies
	Bytes   uint64 // the drive's quota; 0: none
	Files   uint64
	Steps   []Step // by time
	Strike  Strike // Point 0: none

	Barriers bool // leaders take snapshots and begin rollbacks (rule S8)

	workload string // that has drawn the steps, if any
	features
}

// weights of the requests; a plan chooses one of the mixes.
var mixes = [...][Crash]int{
	{Lookup: 6, Create: 8, Mkdir: 3, Symlink: 1, Unlink: 6, Rmdir: 3, Rename: 6, Link: 3, Chmod: 2, Truncate: 2,
		SetXattr: 2, RemoveXattr: 1, GetAttr: 6, Readlink: 1, ReadDir: 4, GetXattr: 1, ListXattr: 1, StatFS: 1,
		Open: 4, Write: 8, WriteSync: 1, Append: 2, Read: 5, Fsync: 3, Close: 3, SyncAll: 1, Forget: 6, Cancel: 2},
	// Inodes without names: references, forgets, handles.
	{Lookup: 10, Create: 10, Mkdir: 4, Unlink: 14, Rmdir: 5, Rename: 6, Link: 2, GetAttr: 10, ReadDir: 3,
		Open: 4, Write: 3, Read: 3, Close: 2, Forget: 14, Cancel: 3},
	// Content.
	{Lookup: 4, Create: 3, Truncate: 3, Rename: 1, GetAttr: 2, Open: 6, Write: 22, WriteSync: 3, Append: 6, Read: 16,
		Fsync: 6, Close: 5, SyncAll: 1, Forget: 1, Cancel: 2},
	// The kernels' caches of names and attributes.
	{Lookup: 16, Create: 8, Mkdir: 2, Unlink: 7, Rmdir: 1, Rename: 8, Link: 2, Chmod: 8, GetAttr: 14, ReadDir: 12, Forget: 4, Cancel: 1},
	// What they keep of content.
	{Create: 2, Truncate: 5, Chmod: 2, GetAttr: 8, Open: 4, Write: 16, Append: 2, Read: 30, Fsync: 2, Close: 1},
}

// planTime is when the last step comes at the latest.
const planTime = 6 * s

// workloads draw the steps of a plan, and turn on the features without which those steps would be pointless.
var workloads = map[string]func(*Plan, *rand.Rand){
	"mixed": mixedPlan, "hot": hotPlan, "wide": widePlan, "focused": focusPlan, "logged": loggedPlan,
	"archive": archivePlan, "readers": readersPlan, "crossing": crossingPlan, "databases": databasePlan,
}

// workloadShares has each workload as often as its share of the random plans.
var workloadShares = [...]string{
	"mixed", "mixed", "mixed", "mixed", "mixed", "mixed", "hot", "hot", "hot", "hot", "wide", "wide", "wide",
	"focused", "focused", "focused", "logged", "logged", "archive", "readers", "crossing", "crossing",
}

// NewPlan makes the plan of a seed.
func NewPlan(seed uint64) *Plan {
	p := &Plan{Seed: seed}
	p.drawFeatures()
	rng := p.rand("steps")
	p.Clients = 2 + rng.IntN(3)
	p.workload = workloadShares[rng.IntN(len(workloadShares))]
	if seed >= firstDatabaseSeed && seed < firstBlanketSeed {
		p.workload = "databases"
	}
	workloads[p.workload](p, rng)
	if seed >= firstBlanketSeed {
		p.useBlanketLease(rng)
	}
	if p.readOnly {
		p.addReadOnlyMount(rng)
	}
	return p
}

// rand gives a generator of its own to a part of the plan or of its run, so that what one
// part draws does not move the others.
func (p *Plan) rand(part string) *rand.Rand {
	h := fnv.New64a()
	h.Write([]byte(part))
	return rand.New(rand.NewPCG(p.Seed, h.Sum64()))
}

func mixedPlan(p *Plan, rng *rand.Rand) { fillPlan(p, rng, mixes[rng.IntN(len(mixes))]) }

// fillPlan draws the steps of a plan: requests in bursts, and faults.
func fillPlan(p *Plan, rng *rand.Rand, mix [Crash]int) {
	total := 0
	for _, n := range mix {
		total += n
	}
	faults := rng.IntN(12)
	requests := 60 + rng.IntN(120)
	for range requests {
		n, k := rng.IntN(total), Kind(0)
		for n >= mix[k] {
			n -= mix[k]
			k++
		}
		p.Steps = append(p.Steps, Step{
			At: span(rng, 0, planTime), Kind: k, Client: rng.IntN(p.Clients),
			A: rng.Uint32(), B: rng.Uint32(), C: rng.Uint32(),
		})
	}
	// Requests come in bursts, so that many are in flight at once.
	for i := range p.Steps {
		if rng.IntN(3) > 0 {
			p.Steps[i].At -= p.Steps[i].At % (400 * ms)
			p.Steps[i].At += span(rng, 0, 20*ms)
		}
	}
	if rng.IntN(6) == 0 {
		p.Steps = append(p.Steps, Step{At: span(rng, planTime/2, planTime), Kind: Unmount, Client: rng.IntN(p.Clients)})
	}
	for range faults {
		p.Steps = append(p.Steps, newFault(rng, p.Clients))
	}
	sortSteps(p.Steps)
}

func newFault(rng *rand.Rand, clients int) Step {
	x := Step{
		At: span(rng, 100*ms, planTime), Kind: Crash + Kind(rng.IntN(int(DisksFull-Crash))),
		Client: rng.IntN(clients), A: rng.Uint32(), B: rng.Uint32(), C: rng.Uint32(),
		D: span(rng, 20*ms, 900*ms),
	}
	switch x.Kind {
	case Split, Relapse:
		x.D = span(rng, 300*ms, 1400*ms)
	case Kill:
		x.D = span(rng, 100*ms, 2500*ms)
	case PauseClient:
		if rng.IntN(2) == 0 {
			x.D = span(rng, 1600*ms, 2500*ms) // longer than the session TTL
		}
	case Partition:
		if rng.IntN(3) == 0 {
			x.A, x.D = allNodes, span(rng, 500*ms, 2500*ms)
		}
	}
	return x
}

// allNodes as A of a Partition cuts the client off from every node.
const allNodes = ^uint32(0)

func sortSteps(list []Step) {
	for i := 1; i < len(list); i++ { // nearly sorted when shrunk; stable
		for j := i; j > 0 && list[j].At < list[j-1].At; j-- {
			list[j], list[j-1] = list[j-1], list[j]
		}
	}
}
