package rules

import (
	"encoding/binary"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// ACL is a valid POSIX ACL in the format of its extended attribute: a version, then
// entries of a 16-bit tag, 16 bits of permissions and a 32-bit ID, little endian.
//
// Three entries of an access ACL mirror the inode's mode: owner, mask and other. The
// mode is authoritative, so chmod need not rewrite the ACL; see WithMode.
type ACL []byte

const (
	aclVersion = 2
	aclHeader  = 4
	aclEntry   = 8
)

// Tags, in the order that entries must have.
const (
	aclOwner = 1 << iota
	aclUser
	aclOwningGroup
	aclGroup
	aclMask
	aclOther
)

// ParseACL validates value. An ACL without entries is returned as nil.
func ParseACL(value []byte) (ACL, error) {
	if len(value) == 0 {
		return nil, nil
	}
	if len(value)%aclEntry != aclHeader || binary.LittleEndian.Uint32(value) != aclVersion {
		return nil, fail("rules.acl", errs.Invalid, "not an ACL of version %d", aclVersion)
	}
	var seen, last uint16
	for e := value[aclHeader:]; len(e) > 0; e = e[aclEntry:] {
		tag, perm := binary.LittleEndian.Uint16(e), binary.LittleEndian.Uint16(e[2:])
		repeated := tag == last && tag != aclUser && tag != aclGroup
		if tag == 0 || tag&(tag-1) != 0 || tag > aclOther || tag < last || repeated || perm > 7 {
			return nil, fail("rules.acl", errs.Invalid, "ACL entry with tag %#x and permissions %#o", tag, perm)
		}
		seen, last = seen|tag, tag
	}
	if seen == 0 {
		return nil, nil
	}
	need := uint16(aclOwner | aclOwningGroup | aclOther)
	if seen&(aclUser|aclGroup) != 0 {
		need |= aclMask
	}
	if seen&need != need {
		return nil, fail("rules.acl", errs.Invalid, "the ACL lacks a required entry")
	}
	return value, nil
}

// Minimal reports whether the mode says everything that the ACL does.
func (a ACL) Minimal() bool { return len(a) <= aclHeader+3*aclEntry }

// modeOffsets returns the offsets of the permissions that mirror the mode. The last
// but one entry is the mask, or the owning group if there is no mask.
func (a ACL) modeOffsets() [3]int {
	return [3]int{aclHeader + 2, len(a) - 2*aclEntry + 2, len(a) - aclEntry + 2}
}

// Perm returns the permission bits that the ACL implies.
func (a ACL) Perm() (perm uint32) {
	for _, at := range a.modeOffsets() {
		perm = perm<<3 | uint32(a[at])
	}
	return perm
}

// WithMode returns a copy whose owner, mask and other entries are those of mode.
func (a ACL) WithMode(mode uint32) ACL {
	out := append(ACL(nil), a...)
	for i, at := range a.modeOffsets() {
		out[at] = byte(mode >> (6 - 3*i) & 7)
	}
	return out
}

// CheckACLWrite checks whether cred may set the named ACL of an inode; nil removes it.
func CheckACLWrite(cred meta.Cred, a *meta.Attr, name string, acl ACL) error {
	switch {
	case a.Mode&meta.ModeType == meta.ModeSymlink:
		return fail("rules.acl", errs.Unsupported, "symbolic links have no ACLs")
	case name == meta.XattrDefaultACL && acl != nil && !a.IsDir():
		return fail("rules.acl", errs.Access, "only directories have default ACLs")
	case cred.UID != 0 && cred.UID != a.UID:
		return fail("rules.acl", errs.Permission, "inode %d belongs to user %d", a.Ino, a.UID)
	}
	return nil
}

// SetAccessACL changes the mode as setting acl does.
func SetAccessACL(cred meta.Cred, a *meta.Attr, acl ACL) {
	a.Mode = a.Mode&^0o777 | acl.Perm()
	if cred.UID != 0 && cred.GID != a.GID {
		a.Mode &^= meta.ModeSetgid
	}
}

// CheckXattrRead is CheckXattrName, but also accepts the names of ACLs.
func CheckXattrRead(name string) error {
	if meta.IsACL(name) {
		return nil
	}
	return CheckXattrName(name)
}
