// Package gitmerge merges three versions of a git directory: a .git, a bare repository, or the
// repository of a submodule. It reads git's files itself, and returns the edits that turn ours into
// the result. It does not merge the working files, and makes no commit.
//
// A merge file by file would conflict in nearly every repository that both sides have used, since
// both have written the index and the logs. So each file is merged according to its role:
//
//	objects  the result has those of both sides (uniteObjects)
//	refs     merged ref by ref, whether loose or packed (refs.go)
//	HEAD     follows theirs only if ours has not moved (checkout.go)
//	index    merged entry by entry (indexmerge.go)
//	config   merged section by section (config.go)
//	caches   such as FETCH_HEAD: never a conflict
//	locks    not merged, but reported, because they show a running command
//	others   such as hooks: taken from the side that has changed them
//
// No commit is ever lost. For example, the parent and its fork "agent" have both committed to main.
// The result has the objects of both. Its main stays at the parent's commit, and a new branch
// from-agent/main has the fork's commit, which the user can merge with git.
package gitmerge

import (
	"bytes"
	"cmp"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
)

// Merge brings the changes from Base to Theirs into Ours.
type Merge struct {
	Base, Ours, Theirs Dir
	Name, OurName      string // the names of the drives Theirs and Ours, for the names of kept refs
	Crossed            bool   // Base is a state of Ours that was merged into Theirs; see isDisputed
	Undo               bool   // Theirs is made from a past state of Ours, so a rebase or merge that it shows is not running any more
	Restore            bool   // Base is Ours, and Theirs is a past state
	KeepReplaced       bool   // our value of each ref that changes gets a new name, as with Restore
	MaxWrite           int    // the limit for the Data of an Edit

	// Exists and IsIgnored describe their working file at a path of the main checkout.
	// Both are nil if the repository has no working files.
	Exists, IsIgnored func(path string) bool
}

// The labels start the names under which the refs of the losing side are kept, as in replaced/main
// and from-agent/main. theirLabel is followed by Merge.Name.
const ourLabel, theirLabel = "replaced", "from-"

// Result says how to change ours.
type Result struct {
	Edits []Edit // sorted by path; none is below another, and ours has the directory of each
	Kept  []KeptRef
	// Submodules are the git directories inside this one that both sides have. The edits leave them alone, and each needs its own Merge.
	Submodules []string
	// Locks are our lock files. While a git command holds any of them, the result must not be applied.
	Locks []string
	// RemovedLocks are our lock files that the edits remove. That is safe only if their git command has ended.
	RemovedLocks []string
	// Refusal, if it is not "", says why the result would lose commits for good. Such a result must not be applied.
	Refusal string
}

// Edit changes one path of ours. With Data, the path gets those bytes. With Remove, it is removed.
// With neither, it gets their file or directory.
type Edit struct {
	Path   string
	Data   []byte
	Remove bool
}

// KeptRef says that the value of Ref on one side would have been lost, and that the new ref As has it.
type KeptRef struct{ Ref, As string }

// IsRepository reports whether a directory is a git directory. has reports whether the directory has a name.
func IsRepository(has func(name string) bool) bool {
	return has("HEAD") && has("objects") && (has("refs") || has("packed-refs"))
}

// merger holds the result of one call of Combine or Choose while it is built.
type merger struct {
	Merge
	base, ours, theirs *version
	commits            *commitGraph
	conflict           string // the first reason why the sides cannot be combined

	edits      map[string]Edit
	refs       map[string]string // the new value of each ref that changes; "" deletes the ref
	kept       []KeptRef
	taken      refSet // the names of the result's refs; keep fills it when it first needs it
	submodules []string
	shared     map[string][]SharedChange // by the path of a HEAD; sharedChanges fills it
}

func (m Merge) start() *merger {
	g := &merger{Merge: m, edits: map[string]Edit{}, refs: map[string]string{}, shared: map[string][]SharedChange{}}
	g.base, g.ours, g.theirs = newVersion(m.Base, g.fail), newVersion(m.Ours, g.fail), newVersion(m.Theirs, g.fail)
	g.commits = newCommitGraph(objectStore{g.theirs, g.ours, g.base})
	g.findSubmodules("")
	return g
}

// fail records a conflict, unless there is one already. If a name is given, it replaces the %s, in quotes.
func (g *merger) fail(format string, names ...string) {
	if len(names) > 0 {
		format = strings.Replace(format, "%s", strconv.Quote(names[0]), 1)
	}
	g.conflict = cmp.Or(g.conflict, format)
}

// Combine merges the two sides. If it returns a conflict, the caller must report that, or resolve it
// with Choose. Only the lock files of the result are then valid.
//
// If only theirs has changed the repository, ours becomes a copy of theirs, which needs no knowledge
// of git's formats, and also brings an unfinished rebase along.
func (m Merge) Combine() (r Result, conflict string) {
	g := m.start()
	switch {
	case !g.differs(g.base, g.theirs, ""):
	case g.Restore:
		m.Base = m.Theirs // so that each ref which has moved since that time is kept under a new name
		r, g.conflict = m.Choose(true), ""
		g.checkFormats()
		if g.conflict != "" {
			r.Refusal = g.conflict
		}
		return r, ""
	case !g.differs(g.base, g.ours, "") && !g.hasDispute() && g.sameHash() && !g.keepsSparseness() && !g.KeepReplaced:
		g.mirror("")
		g.uniteObjects()
	default:
		g.checkCompatible()
		if g.conflict == "" {
			g.uniteObjects()
			g.mergeFiles("")
			g.mergeRefs()
			g.mergeCheckouts()
			if g.KeepReplaced {
				g.keepReplaced()
			}
			g.writeRefs(g.ours)
		}
		return g.result(), g.conflict
	}
	return g.result(), ""
}

// Choose resolves a conflict for theirs or for ours. The result is the winner's repository, with the
// loser's objects added. The refs that the loser has moved are kept under new names, if the format
// of the refs can be read.
func (m Merge) Choose(theirs bool) Result {
	g := m.start()
	winner, loser, label := g.ours, g.theirs, theirLabel+m.Name
	if theirs {
		winner, loser, label = loser, winner, ourLabel
		g.mirror("")
	}
	if !g.sameHash() { // no repository can have both kinds of objects
		if theirs {
			return Result{Refusal: hashesDiffer}
		}
		return g.result()
	}
	g.uniteObjects()
	g.unite("shallow")
	g.conflict = ""
	g.checkFormats()
	if g.conflict != "" {
		return g.result()
	}
	names := slices.Concat(g.changedRefs(loser), g.changedRefs(winner), g.heads(loser))
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if (!sameRef(loser, g.base, name) || theirs && g.isDisputed(name)) && !sameRef(loser, winner, name) {
			g.keep(name, loser, winner, label)
		}
	}
	g.writeRefs(winner)
	return g.result()
}

// result collects the edits, and sorts out our lock files. Locks matter only if more than objects changes:
// a running git command does not mind new objects.
func (g *merger) result() Result {
	r := Result{Kept: g.kept, Submodules: g.submodules}
	var held []string
	for _, p := range g.ours.locks() {
		// Theirs has removed this very file. For example, the fork was made during a commit, and its user removed the stale lock.
		if base := g.base.Stat(p); !g.Restore && base.Type != Missing && base.ID == g.ours.Stat(p).ID && !g.theirs.has(p) {
			r.RemovedLocks = append(r.RemovedLocks, p)
			if _, dirGoes := g.edits[g.theirs.firstMissing(p)]; !dirGoes {
				g.edits[p] = Edit{Path: p, Remove: true}
			}
		} else {
			held = append(held, p)
		}
	}
	for _, p := range slices.Sorted(maps.Keys(g.edits)) {
		r.Edits = append(r.Edits, g.edits[p])
	}
	if g.conflict != "" || slices.ContainsFunc(r.Edits, func(e Edit) bool { return roleOf(e.Path) != objects }) {
		r.Locks = held
	}
	return r
}

// take gives ours their version of a path, or removes the path if theirs lacks it.
// If ours lacks a directory above the path, take takes that whole directory.
func (g *merger) take(p string) {
	p = g.ours.firstMissing(p)
	g.edits[p] = Edit{Path: p, Remove: g.theirs.Stat(p).Type == Missing}
}

func (g *merger) write(p string, data []byte) {
	if len(data) > g.MaxWrite {
		g.fail("the merged %s would be too large", p)
	}
	g.edits[p] = Edit{Path: p, Data: append([]byte{}, data...)}
}

func (g *merger) bothDirectories(p string) bool {
	return g.ours.Stat(p).Type == Directory && g.theirs.Stat(p).Type == Directory
}

// findSubmodules collects the repositories that both sides have below the "modules" directories of all checkouts.
func (g *merger) findSubmodules(dir string) {
	if dir == "" {
		for _, checkout := range append(children("worktrees", g.ours), "") {
			g.findSubmodules(path.Join(checkout, "modules"))
		}
		return
	}
	for _, p := range children(dir, g.ours) {
		if g.ours.isRepository(p) && g.theirs.isRepository(p) {
			g.submodules = append(g.submodules, p)
		} else if g.bothDirectories(p) {
			g.findSubmodules(p)
		}
	}
}

// differs reports whether two versions of a path differ in a way that matters. Caches, locks and submodules
// do not count, nor do logs, except that of the stash. Objects are compared by name. An index is
// compared by what is staged, because even "git status" rewrites the file.
func (g *merger) differs(a, b *version, p string) bool {
	x, y := a.Stat(p), b.Stat(p)
	switch role := roleOf(p); {
	case role == cache, role == lock, slices.Contains(g.submodules, p):
		return false
	case role == reflog:
		return !sameRef(a, b, stash)
	case x.Type != y.Type:
		return true
	case path.Dir(p) == "objects" && len(path.Base(p)) == 2 && x.Type == Directory: // loose objects
		return !slices.Equal(children(p, a), children(p, b))
	case x.Type == Directory:
		return slices.ContainsFunc(children(p, a, b), func(p string) bool { return g.differs(a, b, p) })
	case x.Stamp == y.Stamp, role == objects:
		return false
	case role == index:
		return !sameEntries(a.index(p), b.index(p))
	}
	return !sameFile(a, b, p)
}

// mirror makes a path in ours the same as in theirs. It leaves objects, locks and submodules alone.
func (g *merger) mirror(p string) {
	switch role := roleOf(p); {
	case slices.Contains(g.submodules, p), role == objects, role == lock:
	case g.bothDirectories(p):
		for _, child := range children(p, g.ours, g.theirs) {
			g.mirror(child)
		}
	case g.ours.Stat(p).Stamp == g.theirs.Stat(p).Stamp:
	case role == index:
		g.takeIndex(p)
	default:
		g.take(p)
	}
}

// mergeFiles merges the plain files and the caches at and below a path. If both sides have changed a cache, ours stays.
func (g *merger) mergeFiles(p string) {
	switch role := roleOf(p); {
	case slices.Contains(g.submodules, p), role != plain && role != cache:
	case (p == sparsePatterns || p == sparseSettings) && g.keepsSparseness():
	case g.bothDirectories(p):
		for _, child := range children(p, g.ours, g.theirs) {
			g.mergeFiles(child)
		}
	case role == cache:
		if base := g.base.Stat(p).Stamp; g.ours.Stat(p).Stamp == base && g.theirs.Stat(p).Stamp != base {
			g.take(p)
		}
	case !g.differs(g.base, g.theirs, p), !g.differs(g.ours, g.theirs, p):
	case !g.differs(g.base, g.ours, p):
		g.take(p)
	case p == "config":
		merged, ok := mergeConfig(string(g.base.read(p)), string(g.ours.read(p)), string(g.theirs.read(p)))
		if !ok {
			g.fail("both changed the same section of its config")
		}
		g.write(p, []byte(merged))
	default:
		g.fail("both changed %s", p)
	}
}

// checkFormats records a conflict unless this package can read the refs of both sides, and both use the same hash function.
func (g *merger) checkFormats() {
	if format := cmp.Or(g.ours.unknownFormat(), g.theirs.unknownFormat()); format != "" {
		g.fail("its format %s cannot be read", format)
	}
	if !g.sameHash() {
		g.fail(hashesDiffer)
	}
}

const hashesDiffer = "the object formats differ"

func (g *merger) sameHash() bool { return g.ours.hash().Size() == g.theirs.hash().Size() }

// checkCompatible records a conflict if two repositories that have both changed cannot be combined at all.
func (g *merger) checkCompatible() {
	g.checkFormats()
	if !bytes.Equal(g.ours.read("shallow"), g.theirs.read("shallow")) {
		g.fail("the depths of the shallow clones differ")
	}
	for _, v := range []*version{g.ours, g.theirs} {
		if p := v.operation(); p != "" && (v == g.ours || !g.Undo) {
			g.fail("an operation is in progress: there is %s", p)
		}
	}
}

// unite gives a file that is a set of lines, such as the list of alternates, the lines of both sides.
func (g *merger) unite(p string) {
	if ours, theirs := g.ours.read(p), g.theirs.read(p); !bytes.Equal(ours, theirs) {
		g.write(p, appendNewLines(ours, theirs, nil))
	}
}

// appendNewLines appends the lines of theirs that are neither in ours nor in base.
func appendNewLines(ours, theirs, base []byte) []byte {
	known := map[string]bool{}
	for line := range bytes.Lines(slices.Concat(base, ours)) {
		known[string(line)] = true
	}
	result := slices.Clone(ours)
	for line := range bytes.Lines(theirs) {
		if !known[string(line)] {
			result = append(result, line...)
		}
	}
	return result
}

// uniteObjects takes all object files and packs that ours lacks. That includes objects that ours has
// pruned or packed since the base, because their new commits may need them. No pack of ours is removed,
// so our commit graphs and multi-pack index stay valid.
func (g *merger) uniteObjects() {
	var add func(dir string)
	add = func(dir string) {
		ours := children(dir, g.ours)
		for _, p := range children(dir, g.theirs) {
			_, have := slices.BinarySearch(ours, p)
			switch {
			case roleOf(p) != objects:
			case !have:
				g.take(p)
			case len(path.Base(p)) < 32 && g.bothDirectories(p): // longer names are those of objects
				add(p)
			}
		}
	}
	add("")
	g.unite(alternates)
}
