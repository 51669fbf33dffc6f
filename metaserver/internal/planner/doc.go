// Package planner decides what a merge, an update, a rollback, an undo or a restore does to a
// drive. It also lists the differences between two versions. It only reads: the result is a
// [Patch], which package tree turns into records.
//
// # Sides
//
// All five operations are a three-way merge by path. The merge brings the changes between a
// common ancestor, the base, and a source, "theirs", into a target, "ours". The names are git's.
//
//	operation  base                                ours        theirs
//	merge      the last merge or update, if any;   the parent  the fork
//	update       otherwise the fork's origin       the fork    the parent
//	rollback   the drive                           the drive   a snapshot
//	restore    the drive                           the drive   the drive, with one path from the past
//	undo       the past, with the changes to undo  the drive   the past, without these changes
//
// A fast-forward is a rollback of the parent to its fork (fastforward.go).
//
// A side is a stored version with an overlay in memory (side.go, overlay.go). The overlay lets
// the planner hide excluded names, and build the two sides of an undo, which no stored version
// has. "File" means an inode of any type, and "number" means its inode number on one side.
//
// # Stages
//
// planSides runs the first three stages, and [Plan.Patch] the fourth. A stage reads the input
// and the results of earlier stages, and returns a value of its own. Stage 1 compares ours with
// the base only when a later stage asks for that.
//
//	stage            function      result     files
//	1. compare       compareSides  changes    compare.go, gitbase.go, pushbase.go, filter.go, unfinished.go
//	2. pair renames  pairRenames   renames    renames.go, similar.go
//	3. decide        decide        decisions  decide.go, and the files that it lists
//	4. build         buildPatch    Patch      patch.go, times.go
//
// Stages 1 and 3 also note the changes that can make git run a program (gitprograms.go).
//
// An undo first replays the history to build its base and theirs (undo.go), and a restore lays a
// past path over theirs (restore.go). Both then run the same stages, so a rule for contents,
// renames, databases or git repositories holds for every operation that merges contents. A
// rollback needs no such rule: ours has no changes, so theirs always wins.
//
// # Example
//
// The base has the files /a and /b. Ours has edited the first line of /a. Theirs has renamed /a
// to /c, edited its last line, and removed /b.
//
//  1. Compare finds that theirs has removed /a and /b and added /c, and that ours has modified /a.
//  2. Pair renames sees that their /c is the same file as the base's /a. Ours has changed that
//     file, so the rename must be followed, or our edit would conflict with a removal.
//  3. Decide removes the names /a and /b, and moves our file to /c with the edits of both sides.
//  4. Build gives the inode of our /a the name /c and the merged bytes. The inode of /b loses its
//     last name.
//
// # Errors
//
// Nearly every step reads the store, so the steps do not return errors. All sides of a plan share
// a store, which keeps the first error, as bufio.Scanner does. From then on every directory
// appears empty, so the stages end quickly, and the exported function returns the error instead
// of their result. Code must therefore not assume that a name which it has found once is found
// again.
//
// The package has no clock, goroutine or randomness, so the same versions give the same patch.
// It runs on the leader, outside the Raft log: only the patch is replicated. The rules can
// therefore change without a new cluster version.
package planner
