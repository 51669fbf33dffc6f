//go:build linux

package kernel

import (
	"math"

	"agentdrive/metaserver/meta"
)

// idMap is the user and group that represent the drive's root user on this
// mount. Files that they or root create belong to root on the drive, and are
// shown as theirs. All other ids are unchanged.
type idMap struct{ uid, gid uint32 }

// unmappedID is the caller's id in those requests of an id-mapped mount that
// create no inode. The kernel has checked their permissions already.
const unmappedID = math.MaxUint32

// toDrive converts an owner as this mount shows it to the drive's ids.
func (m idMap) toDrive(uid, gid uint32) (u, g uint32) {
	if uid == m.uid {
		uid = 0
	}
	if gid == m.gid {
		gid = 0
	}
	return uid, gid
}

// toMount returns the owner of an inode as this mount shows it.
func (m idMap) toMount(a *meta.Attr) (uid, gid uint32) {
	uid, gid = a.UID, a.GID
	if uid == 0 {
		uid = m.uid
	}
	if gid == 0 {
		gid = m.gid
	}
	return uid, gid
}

// cred returns a caller's credentials as the drive knows them.
func (m idMap) cred(uid, gid uint32) meta.Cred {
	if uid == unmappedID {
		return meta.Cred{}
	}
	u, g := m.toDrive(uid, gid)
	return meta.Cred{UID: u, GID: g}
}

// rdev returns the device number of an inode. In a sandbox it is always 0,
// because the sandbox's root user could enable devices on a nodev mount.
func (c *conn) rdev(a *meta.Attr) uint32 {
	if c.noDevices {
		return 0
	}
	return a.Rdev
}
