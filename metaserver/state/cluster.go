package state

import (
	"cmp"
	"fmt"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// recordVersion is the version of the records of this package, oldestRecord the
// oldest that is read: sessions without tokens.
const (
	recordVersion = 4
	oldestRecord  = 2
)

// decode reads a record of this package.
func decode(b []byte, m wire.Message) error {
	return wire.UnmarshalFrom(b, oldestRecord, recordVersion, m)
}

// Cluster is the identity and the replication policy of the cluster; group 0.
type Cluster struct {
	ID        [16]byte
	Copies    uint32 // R: copies of a block
	Quorum    uint32 // W: copies durable before a block is published
	MinCopies uint32 // fewer live members than this: writes wait
	Groups    uint32 // drive groups, numbered from 1
	PGs       uint32 // placement groups
}

// Wire codes the fields in order.
func (x *Cluster) Wire(c *wire.Coder) {
	c.Fixed(x.ID[:])
	c.U32(&x.Copies)
	c.U32(&x.Quorum)
	c.U32(&x.MinCopies)
	c.U32(&x.Groups)
	c.U32(&x.PGs)
}

// Server is a chunk server known to the cluster; group 0.
type Server struct {
	ID      chunk.ServerID
	Address string
	Host    string // failure domains
	Rack    string
	Zone    string
}

// Wire codes the fields in order.
func (x *Server) Wire(c *wire.Coder) {
	wire.Uint(c, &x.ID)
	c.String(&x.Address)
	c.String(&x.Host)
	c.String(&x.Rack)
	c.String(&x.Zone)
}

// Drive is a drive's record in group 0.
type Drive struct {
	ID       meta.DriveID
	Name     string
	Group    uint32
	Created  int64 // Unix nanoseconds
	Deleting bool
}

// Wire codes the fields in order.
func (x *Drive) Wire(c *wire.Coder) {
	wire.Uint(c, &x.ID)
	c.String(&x.Name)
	c.U32(&x.Group)
	c.I64(&x.Created)
	c.Bool(&x.Deleting)
}

// InitCluster sets the identity and policy once; later ones are ignored.
type InitCluster struct {
	Cluster Cluster
}

// Wire codes the record.
func (x *InitCluster) Wire(c *wire.Coder) { x.Cluster.Wire(c) }

func (x *InitCluster) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	if ok, err := load(tx, keyCluster(), new(Cluster)); err != nil || ok {
		return nil, err
	}
	store(tx, keyCluster(), &x.Cluster)
	return nil, nil
}

// PutServer registers a chunk server or changes its address; a new server, or one that moved to
// another failure domain, begins a placement epoch.
type PutServer struct {
	Server Server
}

// Wire codes the record.
func (x *PutServer) Wire(c *wire.Coder) { x.Server.Wire(c) }

// CreateDrive reserves a name and chooses the group with the fewest drives.
// Result: *meta.BytesResult with the record (DecodeDrive); errs.Exist with
// the existing one's id in the message when the name is taken.
type CreateDrive struct {
	Name  string
	Group uint32 // 0 = choose
}

// Wire codes the fields in order.
func (x *CreateDrive) Wire(c *wire.Coder) {
	c.String(&x.Name)
	c.U32(&x.Group)
}

// MarkDrive marks a drive as being deleted, or takes the mark off again.
// Result: *meta.BytesResult with the record.
type MarkDrive struct {
	Name     string
	Deleting bool
}

// Wire codes the fields in order.
func (x *MarkDrive) Wire(c *wire.Coder) {
	c.String(&x.Name)
	c.Bool(&x.Deleting)
}

func (x *MarkDrive) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	d, err := FindDrive(tx, x.Name)
	if err != nil {
		return nil, err
	}
	d.Deleting = x.Deleting
	store(tx, keyDriveName(d.Name), &d)
	return &meta.BytesResult{Data: wire.Marshal(nil, recordVersion, &d)}, nil
}

// RemoveDrive forgets a drive that is marked and gone from its group.
type RemoveDrive struct {
	Name string
}

// Wire codes the fields in order.
func (x *RemoveDrive) Wire(c *wire.Coder) { c.String(&x.Name) }

func (x *RemoveDrive) apply(m *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	d, err := FindDrive(tx, x.Name)
	if errs.Is(err, errs.NotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if !d.Deleting {
		return nil, errs.E("drive.remove", errs.Busy, fmt.Sprintf("drive %q is not being deleted", d.Name), nil)
	}
	tx.Delete(keyDriveName(d.Name))
	if m.version >= meta.GateForks {
		tx.Delete(keyOrigin(d.Name))
	}
	return nil, nil
}

// DecodeDrive reads the record inside a BytesResult.
func DecodeDrive(b []byte) (Drive, error) {
	var d Drive
	err := decode(b, &d)
	return d, err
}

// ClusterMap is what clients and group leaders need to know of group 0.
type ClusterMap struct {
	Cluster Cluster
	Version uint64 // grows with each change
	Servers []Server
	// Placements are the sets of servers of the placement epochs that have not
	// been pruned, the newest last.
	Placements []Placement
}

// Wire codes the fields in order.
func (x *ClusterMap) Wire(c *wire.Coder) {
	x.Cluster.Wire(c)
	c.U64(&x.Version)
	wire.List(c, &x.Servers, func(c *wire.Coder, s *Server) { s.Wire(c) })
	wire.List(c, &x.Placements, func(c *wire.Coder, p *Placement) { p.Wire(c) })
}

// Placement is the set of chunk servers of one placement epoch, with the
// failure domains that they had then: where a block is follows from them, so
// they must not change under the blocks of the epoch.
type Placement struct {
	Epoch   uint64
	Servers []Server // ascending by id, without addresses
}

// Wire codes the fields in order.
func (x *Placement) Wire(c *wire.Coder) {
	c.U64(&x.Epoch)
	wire.List(c, &x.Servers, func(c *wire.Coder, s *Server) { s.Wire(c) })
}

// ReadMap reads the map; ok is false before InitCluster.
func ReadMap(v kv.View) (m ClusterMap, ok bool, err error) {
	if ok, err = load(v, keyCluster(), &m.Cluster); err != nil || !ok {
		return m, ok, err
	}
	if m.Version, err = loadCounter(v, keyMapVersion()); err != nil {
		return m, false, err
	}
	if m.Servers, err = servers(v); err != nil {
		return m, false, err
	}
	err = scanRecords(v, prefix(spacePlacement), func(p *Placement) bool {
		m.Placements = append(m.Placements, *p)
		return true
	})
	return m, err == nil, err
}

func servers(v kv.View) ([]Server, error) {
	var list []Server
	err := scanRecords(v, prefix(spaceServer), func(s *Server) bool {
		list = append(list, *s)
		return true
	})
	return list, err
}

// Drives lists the drives of the cluster by name.
func Drives(v kv.View) ([]Drive, error) {
	var list []Drive
	err := scanRecords(v, prefix(spaceDriveName), func(d *Drive) bool {
		list = append(list, *d)
		return true
	})
	return list, err
}

// EachDrive calls fn for the drives of the cluster whose names sort after after, until it returns false.
func EachDrive(v kv.View, after string, fn func(*Drive) bool) error {
	return scanRange(v, append(keyDriveName(after), 0), kv.PrefixEnd(prefix(spaceDriveName)), fn)
}

// FindDrive reads a drive by name; errs.NotExist if there is none.
func FindDrive(v kv.View, name string) (Drive, error) {
	var d Drive
	ok, err := load(v, keyDriveName(name), &d)
	if err != nil {
		return d, err
	}
	if !ok {
		return d, errs.E("drive.find", errs.NotExist, fmt.Sprintf("no drive %q", name), nil).
			WithHint("list the drives with: agentdrive drive list")
	}
	return d, nil
}

// MaxDriveName is the longest drive name in bytes.
const MaxDriveName = meta.MaxDriveName

// CheckDriveName is meta.CheckDriveName.
func CheckDriveName(name string) error { return meta.CheckDriveName(name) }

func (x *PutServer) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	var old Server
	ok, err := load(tx, keyServer(x.Server.ID), &old)
	if err != nil {
		return nil, err
	}
	if x.Server.ID == 0 || x.Server.Address == "" {
		return nil, errs.E("server.register", errs.Invalid, "a server needs an id above 0 and an address", nil)
	}
	if ok && old == x.Server {
		return nil, nil
	}
	if state, err := StateOf(tx, meta.ChunkRef(x.Server.ID)); err != nil || state == meta.ServerRemoved {
		return nil, cmp.Or(err, RemovedError(meta.ChunkRef(x.Server.ID)))
	}
	if err := bumpMapVersion(tx); err != nil {
		return nil, err
	}
	store(tx, keyServer(x.Server.ID), &x.Server)
	old.Address = x.Server.Address
	if ok && old == x.Server {
		return nil, nil // same servers in the same domains: same placement
	}
	return nil, newPlacement(tx)
}

// newPlacement begins a placement epoch with the active servers.
func newPlacement(tx kv.Tx) error {
	epoch, err := loadCounter(tx, keyPlacementEpoch())
	if err != nil {
		return err
	}
	all, err := activeServers(tx)
	if err != nil {
		return err
	}
	p := Placement{Epoch: epoch + 1}
	for _, s := range all {
		s.Address = ""
		p.Servers = append(p.Servers, s)
	}
	store(tx, keyPlacement(p.Epoch), &p)
	storeCounter(tx, keyPlacementEpoch(), p.Epoch)
	return nil
}

func (x *CreateDrive) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	if err := CheckDriveName(x.Name); err != nil {
		return nil, err
	}
	var cl Cluster
	ok, err := load(tx, keyCluster(), &cl)
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, errs.E("drive.create", errs.Unavailable, "the cluster is still forming", nil)
	}
	if old, err := FindDrive(tx, x.Name); err == nil {
		return nil, errs.E("drive.create", errs.Exist, fmt.Sprintf("drive %q exists (id %d)", x.Name, old.ID), nil).
			WithHint("use --if-not-exists to accept it")
	} else if !errs.Is(err, errs.NotExist) {
		return nil, err
	}
	group := x.Group
	if group == 0 {
		if group, err = leastUsedGroup(tx, cl.Groups); err != nil {
			return nil, err
		}
	}
	if group > cl.Groups {
		return nil, errs.E("drive.create", errs.Invalid, fmt.Sprintf("no group %d, there are %d", group, cl.Groups), nil)
	}
	last, err := loadCounter(tx, keyLastDrive())
	if err != nil {
		return nil, err
	}
	d := Drive{ID: meta.DriveID(last + 1), Name: x.Name, Group: group, Created: st.Now}
	storeCounter(tx, keyLastDrive(), last+1)
	store(tx, keyDriveName(d.Name), &d)
	return &meta.BytesResult{Data: wire.Marshal(nil, recordVersion, &d)}, nil
}

func leastUsedGroup(v kv.View, groups uint32) (uint32, error) {
	if groups == 1 {
		return 1, nil
	}
	drives, err := Drives(v)
	if err != nil {
		return 0, err
	}
	used := make([]int, groups+1)
	for _, d := range drives {
		if d.Group <= groups {
			used[d.Group]++
		}
	}
	best := uint32(1)
	for g := uint32(2); g <= groups; g++ {
		if used[g] < used[best] {
			best = g
		}
	}
	return best, nil
}
