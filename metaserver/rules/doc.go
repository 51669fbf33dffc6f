// Package rules implements the POSIX rules of the namespace as pure functions of
// attributes. The servers execute every operation with them (package tree), and so does a
// client that executes an operation locally under its leases. Both therefore get the same
// attributes from the same state, operation and time.
//
// No function keeps state, reads a clock, or changes anything but the attributes passed to
// it. Checks change nothing. Updates must follow the checks of their operation and cannot
// fail. The exception is SetAttr, which does both.
//
// # Order of the steps
//
// The checks run in the same order as in Linux. Steps in lower case are up to the caller,
// mostly to find an inode or name (errs.Stale, errs.NotExist). Updates follow the semicolon.
//
//	Make    CheckMake, parent, CheckDir, name, then Existing if it exists, or CheckLive; Born, Made
//	Link    CheckName, inode, parent, CheckDir, name, CheckLink; Linked
//	Unlink  CheckName, parent, CheckDir, name, CheckUnlink; Unlinked
//	Rmdir   CheckName, parent, CheckDir, name, CheckRmdir; Unlinked
//	Rename  CheckRename, CheckName(old), parents, CheckDir, old name, new name, CheckNew,
//	        directory loops, Move.Nothing, Move.Check; Renamed
//	SetAttr inode; SetAttr
//	Write   inode, CheckWrite; Wrote
//	Xattr   inode, CheckXattrWrite; Xattred
//
// # Times
//
// Updates are methods of Stamp. An inode's ctime increases strictly with each change,
// unless it was far in the future. A change of content or entries sets mtime to the same
// value. A client puts its time into the log record, and the servers apply the record with
// that time.
//
// # Not covered
//
// Attr.Bytes follows from the extents. The caller's kernel checks permission bits and
// supplementary groups.
//
// This package is not a supported API.
package rules
