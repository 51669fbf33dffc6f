package meta

// Access says what an operation does to the inodes and names that it declares. It
// decides which leases the operation recalls and what a client must stop caching.
type Access uint8

// Kinds of access.
const (
	// AccessUnknown marks an operation that this package does not define.
	AccessUnknown Access = iota
	// IgnoresLeases operations recall no lease, or choose their recalls themselves as
	// Acquire and the lock operations do.
	IgnoresLeases
	// ReadsInode reads the attributes or content of one inode.
	ReadsInode
	// ReadsEntries reads entries of one directory.
	ReadsEntries
	// ChangesAttributes changes attributes of the inodes, but not their content.
	ChangesAttributes
	// ChangesContent changes the content or size of the first inode, and reads any other.
	ChangesContent
	// CreatesInode creates an inode under the name, or opens the existing one.
	CreatesInode
	// RemovesNames removes or replaces the names, and so changes the inodes that they
	// refer to. Only the state can tell which inodes those are.
	RemovesNames
)

// DirName is a name in a directory. The name need not exist.
type DirName struct {
	Dir  Ino
	Name string
}

// Description is what servers and clients know about an operation without executing
// it. Subtree confinement, lease recalls, the disk-full check, version checks and the
// client's cache invalidation are all derived from it.
type Description struct {
	Inodes []Ino     // the existing inodes that the operation refers to by number
	Names  []DirName // the directory entries that it adds, removes or replaces
	Access Access

	// MinVersion is the first cluster version whose servers execute the operation.
	MinVersion ClusterVersion
	// AddsData operations are refused while the metadata disk is nearly full.
	AddsData bool
	// Delegable operations may be executed by the holder of the write leases, which
	// sends them later as records of a Log.
	Delegable bool
}

// describedOp is the declaration that NewOp requires of every operation. Each field of
// Description has its own method, so that an incomplete operation does not compile.
type describedOp interface {
	Op
	inodes() []Ino
	access() Access
	minVersion() ClusterVersion
}

// mutationOp is the declaration that NewOp requires of an operation that changes state.
type mutationOp interface {
	describedOp
	names() []DirName
	addsData() bool
	delegable() bool
}

// Describe returns the description of op. For an operation that this package does not
// define, Access is AccessUnknown and the caller must refuse it.
func Describe(op Op) Description {
	x, ok := op.(describedOp)
	if !ok {
		return Description{}
	}
	d := Description{Inodes: x.inodes(), Access: x.access(), MinVersion: x.minVersion()}
	if m, ok := op.(mutationOp); ok {
		d.Names, d.AddsData, d.Delegable = m.names(), m.addsData(), m.delegable()
	}
	if ConditionOf(op) != nil {
		d.MinVersion, d.Delegable = max(d.MinVersion, GateConditions), false
	}
	return d
}
