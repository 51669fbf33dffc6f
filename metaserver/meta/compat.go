package meta

import "agentdrive/internal/wire"

// This file has the encodings that releases up to 0.6 use in place of fields. Their peers and their
// stored records need them unchanged. Do not add to them: a new field goes into its type's Wire method.

// Before GateNamedFields, these kinds stand for optional fields.
const (
	kindCloneFrom   OpKind = 61  // Clone.From, and then the Clone
	kindForgotten   OpKind = 62  // LogRecord.Forgotten, and then an operation with its kind
	kindCondition   OpKind = 63  // a Condition, and then an Unlink or Rename with its kind
	kindTreeWithIDs OpKind = 127 // a ListTree with FileIDs

	resultTreeWithIDs ResultKind = 15 // a TreeResult with HasFileIDs
)

// legacyKind returns the first byte of an operation's encoding, and 0 for nil.
func legacyKind(op Op) OpKind {
	tree, _ := op.(*ListTree)
	switch {
	case op == nil:
		return 0
	case ConditionOf(op) != nil:
		return kindCondition
	case SourceSessionOf(op) != nil:
		return kindCloneFrom
	case tree != nil && tree.FileIDs:
		return kindTreeWithIDs
	}
	return op.Kind()
}

func wireLegacyOp(c *wire.Coder, p *Op) {
	k := legacyKind(*p)
	wire.Uint(c, &k)
	wireAfterLegacyKind(c, k, p)
}

// wireAfterLegacyKind codes the rest of an operation whose legacyKind is k.
func wireAfterLegacyKind(c *wire.Coder, k OpKind, p *Op) {
	switch k {
	case kindCondition:
		wireLegacyCondition(c, p)
	case kindCloneFrom:
		wireLegacyCloneFrom(c, p)
	case kindTreeWithIDs:
		if c.Decoding() {
			*p = &ListTree{FileIDs: true}
		}
		(*p).Wire(c)
	default:
		wireAfterKind(c, k, p)
	}
	checkOpFits(c, *p)
}

func wireLegacyCondition(c *wire.Coder, p *Op) {
	var x Condition
	var k OpKind
	if !c.Decoding() {
		x, k = *ConditionOf(*p), (*p).Kind()
	}
	x.wire(c)
	wire.Uint(c, &k)
	wireAfterKind(c, k, p)
	if !c.Decoding() || c.Err() != nil {
		return
	}
	if field := conditionField(*p); field != nil && x.Ino != 0 {
		*field = x
	} else {
		c.Fail("operation %d with a condition on inode %d", k, x.Ino)
	}
}

func wireLegacyCloneFrom(c *wire.Coder, p *Op) {
	if c.Decoding() {
		*p = new(Clone)
	}
	x := (*p).(*Clone)
	x.wireFrom(c)
	x.Wire(c)
}

// wireLegacy codes Forgotten if it is set, and the operation.
func (x *LogRecord) wireLegacy(c *wire.Coder) {
	k := kindForgotten
	if x.Forgotten == 0 {
		k = legacyKind(x.Op)
	}
	wire.Uint(c, &k)
	if k != kindForgotten {
		wireAfterLegacyKind(c, k, &x.Op)
		return
	}
	wire.Uint(c, &x.Forgotten)
	if x.Forgotten == 0 {
		c.Fail("inode 0 is forgotten")
	}
	wireLegacyOp(c, &x.Op)
}

func legacyResultKind(r Result) ResultKind {
	if tree, ok := r.(*TreeResult); ok && tree.HasFileIDs {
		return resultTreeWithIDs
	}
	return r.ResultKind()
}

func newLegacyResult(k ResultKind) Result {
	if k == resultTreeWithIDs {
		return &TreeResult{HasFileIDs: true}
	}
	return newResult(k)
}

// Before GateNamedFields, a lock's purpose is sent as a byte beyond MaxLockOffset. Lock tables keep
// that form, so that the locks of all releases exclude each other as ranges do.
const (
	// ExecLockByte is the first of those bytes. Use FileLock.Purpose instead of comparing with it.
	ExecLockByte      = MaxLockOffset + 1
	databaseLeaseByte = ExecLockByte + 2
	databaseGuardByte = ExecLockByte + 3

	// sharedPagesOwner is no handle, which the other owners of ExecLockByte are.
	sharedPagesOwner = 1
)

// reservedByte returns the range of the locks with a purpose, or 0 if they have any range.
func (p LockPurpose) reservedByte() uint64 {
	switch p {
	case PurposeProgram, PurposeSharedPages:
		return ExecLockByte
	case PurposeDatabaseLease:
		return databaseLeaseByte
	case PurposeDatabaseGuard:
		return databaseGuardByte
	}
	return 0
}

// Purpose returns what the lock is for.
func (x FileLock) Purpose() LockPurpose {
	switch {
	case x.Start == ExecLockByte && x.Owner == sharedPagesOwner:
		return PurposeSharedPages
	case x.Start == ExecLockByte:
		return PurposeProgram
	case x.Start == databaseLeaseByte:
		return PurposeDatabaseLease
	case x.Owner == MountLockOwner: // a flock, or on databaseGuardByte
		return PurposeDatabaseGuard
	}
	return PurposeApplication
}
