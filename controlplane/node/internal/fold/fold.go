// Package fold writes the changes of an overlay into a drive. It needs Linux and root.
//
// The overlay is a kernel overlayfs with redirect_dir, index and metacopy. Its lower layer is a mount of
// a snapshot, the base. The drive, the stage, was equal to the base when it was forked, and only folds of this
// overlay have changed it. The upper layer has never gone back to an earlier state. So what the overlay has
// not copied up is still right in the stage, and an inherited file has the same inode number there.
//
// A fold reads the upper layer directly, so the overlay need not be mounted. It has four steps:
//
//  1. Scan (upper.go) reads the upper layer into a tree, without the contents of the directories that
//     the filters leave out (filter.go). A file that was copied up names its inode in the base, as its origin.
//     A directory with an origin also shows that inode's entries, so redirects need not be followed.
//  2. Arrange (names.go) gives the stage's inodes their names, from the root down, and creates directories.
//     It parks each unwanted name: the entry stays in its directory, under a name that merges ignore.
//  3. Purge (purge.go) removes what is still parked.
//  4. Fill (fill.go) creates the other files, and writes the bytes and attributes that differ.
//
// An inherited inode is deleted only when a complete scan has not found it, since it may have moved into
// a directory that was skipped. So a fold can be killed anywhere: the next finds all inodes that it needs.
// Stamps (stamps.go) let a fold pass over what has not changed.
package fold

import (
	"context"
	"os"
	"path/filepath"

	"agentdrive/fuseclient"
)

// Job describes a fold. Nothing may change the overlay meanwhile.
type Job struct {
	Layer       string             // has the overlay's directories upper and work
	Base, Stage *fuseclient.Client // both are rooted at Root
	Root        string             // the path in the drive of the overlay's root

	// These are the filters of the fast-forward that follows, as in meta.MergeOptions. They start at the drive's root.
	Path      string
	Exclude   []string
	Gitignore bool
}

// Result is what a fold has found.
type Result struct {
	// Skipped counts the directories of the upper layer whose contents were not folded because of the filters.
	// The stage has those directories themselves, so the fast-forward may count them too.
	Skipped int
	// OpenForWriting is set if a folded file is open or mapped for writing.
	OpenForWriting bool
}

// Run makes the stage equal to what the overlay shows, and returns when that is durable.
// After a failure the stage is in between, and Run can be repeated.
func Run(ctx context.Context, j Job) (Result, error) { return run(ctx, j) }

const stampsName = "stamps"

// Forget makes the next fold of a layer compare all its files with the stage.
func Forget(layer string) error { return os.RemoveAll(filepath.Join(layer, stampsName)) }
