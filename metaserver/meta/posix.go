package meta

// Flags in Make.Mode, above the type bits. Servers before ClusterV2 ignore them.
const (
	// MakeUnnamed creates a regular file without a name (O_TMPFILE). Name is empty.
	// The file lives while it is pinned, and a Link can give it a name.
	MakeUnnamed uint32 = 1 << 16
	// MakeInherit applies the parent's default ACL, if it has one, instead of the umask.
	MakeInherit uint32 = 1 << 17

	maskedShift = 20 // of the permission bits that the umask removed
)

// Unnamed reports whether the file gets no name.
func (x *Make) Unnamed() bool { return x.Mode&MakeUnnamed != 0 }

// Inherit applies umask to a Mode that is as requested, and sets MakeInherit.
func (x *Make) Inherit(umask uint32) {
	masked := x.Mode & umask & 0o777
	x.Mode = x.Mode&^masked | MakeInherit | masked<<maskedShift
}

// Masked returns the permission bits that Inherit removed.
func (x *Make) Masked() uint32 { return x.Mode >> maskedShift & 0o777 }

// RenameWhiteout is a flag of Rename from ClusterV2 on: a character device 0:0 takes
// the old name in the same step, as overlayfs needs.
const RenameWhiteout uint32 = 4

// MaxXattrsV2 replaces MaxXattrs from ClusterV2 on, so that a value of MaxXattr bytes fits.
const MaxXattrsV2 = 128 << 10

// Extended attributes that hold POSIX ACLs, in the kernel's format, from ClusterV2 on.
const (
	XattrAccessACL  = "system.posix_acl_access"
	XattrDefaultACL = "system.posix_acl_default"
)

// XattrCapabilities is the extended attribute with a program's capabilities. A mount removes it after a write.
const XattrCapabilities = "security.capability"

// IsACL reports whether an extended attribute holds an ACL.
func IsACL(name string) bool { return name == XattrAccessACL || name == XattrDefaultACL }
