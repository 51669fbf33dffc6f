package sim

import (
	"math/rand/v2"

	"agentdrive/metaserver/meta"
)

// features are the settings of a plan that only this package chooses. The zero value has the newest
// servers and clients, and each client mounts the whole drive.
type features struct {
	oldVersion  meta.ClusterVersion // of the cluster; 0 is the newest
	oldClients  bool                // each daemon uses some version up to the cluster's
	solo        bool                // the first client is mostly the only mount: see takesLeases
	blanket     bool                // an only mount gets the blanket lease after a few leases (rules S15 and C17)
	writeLogs   bool                // rules S11 and C12
	prefetch    bool                // clients prefetch eagerly, and some have small caches
	largeBlocks bool                // several files share a block
	subtrees    bool                // most daemons mount a subtree
	readOnly    bool                // the last client's mount is read-only
	rollbacks   bool                // leaders take snapshots, and commit rollbacks to them (rule S8)
	twins       bool                // adapters write mapped pages back with a condition
	lazyPages   bool                // kernels write the pages of a database back only when they must
}

// feature is a switch of a plan.
type feature struct {
	name  string
	on    *bool
	oneIn int                 // of the random plans has it; 0 if only some seeds do
	since meta.ClusterVersion // the first that supports it
}

func (p *Plan) switches() []feature {
	return []feature{
		{"untrusted", &p.Untrusted, 3, meta.GateCheckedLogs},
		{"liar", &p.Liar, 8, meta.GateCheckedLogs},
		{"barriers", &p.Barriers, 8, meta.GateFlushDrive},
		{"rollbacks", &p.rollbacks, 4, meta.GateForks},
		{"old-clients", &p.oldClients, 8, meta.ClusterV1 + 1},
		{"solo", &p.solo, 4, meta.ClusterV1},
		{"blanket", &p.blanket, 0, meta.GateBlanketLease},
		{"write-logs", &p.writeLogs, 2, meta.GateMountWriteLogs},
		{"prefetch", &p.prefetch, 2, meta.ClusterV1},
		{"large-blocks", &p.largeBlocks, 8, meta.ClusterV1},
		{"subtrees", &p.subtrees, 3, meta.ClusterV1},
		{"read-only", &p.readOnly, 5, meta.ClusterV1},
		{"lazy-pages", &p.lazyPages, 2, meta.ClusterV1},
		{"twins", &p.twins, 2, meta.ClusterV1},
	}
}

// drawFeatures gives each feature its own generator, so a new feature or version changes no other draw.
func (p *Plan) drawFeatures() {
	if rng := p.rand("version"); rng.IntN(6) == 0 {
		p.oldVersion = meta.ClusterV1 + meta.ClusterVersion(rng.IntN(int(meta.MaxClusterVersion)-1))
	}
	p.Leases = p.rand("leases").IntN(4) > 0
	p.Slow = p.rand("slow").IntN(3) == 0
	for _, f := range p.switches() {
		*f.on = f.oneIn > 0 && p.rand(f.name).IntN(f.oneIn) == 0 && p.version() >= f.since
	}
}

// version is the cluster's.
func (p *Plan) version() meta.ClusterVersion {
	if p.oldVersion != 0 {
		return p.oldVersion
	}
	return meta.MaxClusterVersion
}

// clientVersion draws the newest version that a daemon uses.
func (p *Plan) clientVersion(rng *rand.Rand) meta.ClusterVersion {
	if p.oldClients {
		return meta.ClusterV1 + meta.ClusterVersion(rng.IntN(int(p.version())))
	}
	return p.version()
}

// accessLeases reports whether the clients understand access leases.
func (p *Plan) accessLeases() bool { return !p.oldClients }

// takesLeases decides whether a daemon asks for leases. In a solo plan the first client starts as the
// drive's only mount (rules S12 and C14), beside clients such as MCP's that take no leases. Such a client
// may come back as a second mount after it is killed.
func (c *client) takesLeases() bool {
	if !c.w.leases || !c.w.plan.solo || c.id == 0 {
		return c.w.leases
	}
	return c.incarnations > 1 && c.rng.IntN(2) == 0
}

// readsAfter gives the request by which a read-only mount follows another mount's request.
var readsAfter = map[Kind]Kind{
	Lookup: Lookup, Create: Lookup, Mkdir: Lookup, Unlink: Lookup, Rename: ReadDir, Chmod: GetAttr, SetXattr: GetXattr,
	Open: Open, Write: Read, WriteSync: Read, Append: Read, Truncate: Read, Store: Load, Close: Close, Forget: Forget,
}

// addReadOnlyMount adds a client that reads what the others use, and shares their faults.
func (p *Plan) addReadOnlyMount(rng *rand.Rand) {
	for _, x := range p.Steps {
		if read, ok := readsAfter[x.Kind]; ok && rng.IntN(2) == 0 {
			x.Kind = read
		} else if x.Kind != Kill && x.Kind != PauseClient && x.Kind != Partition {
			continue
		}
		x.At, x.Client = min(x.At+span(rng, 0, 50*ms), planTime), p.Clients
		p.Steps = append(p.Steps, x)
	}
	p.Clients++
	sortSteps(p.Steps)
}
