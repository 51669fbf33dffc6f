// Package gitmerge merges three versions of a git directory: .git, a bare repository, or that of
// a submodule. It reads git's files itself, and returns the edits that turn ours into the result.
// The working files are not its concern.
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
	Name, OurName      string // of Theirs and Ours
	Crossed            bool   // Base is a state of ours, which was merged into theirs
	Undo               bool   // Theirs is made from a past state of ours, in which any operation has ended
	Restore            bool   // Base is Ours, and Theirs is a past state
	MaxWrite           int    // the most bytes that an Edit can have
}

// Labels start the names under which the refs of a side are kept. Theirs continues with Merge.Name.
const ourLabel, theirLabel = "replaced", "from-"

// Result says how to change ours.
type Result struct {
	Edits []Edit // by path; none is below another, and ours has the directory of each
	Kept  []KeptRef
	// Submodules are git directories of both sides that the edits leave alone. Each needs its own Merge.
	Submodules []string
	// Locks are our lock files. While a git command holds any of them, the result must not be applied.
	Locks []string
	// RemovedLocks are our lock files that the edits remove. That is right only if their git command has ended.
	RemovedLocks []string
	// Refusal says why the result would lose commits for good, and must never be applied.
	Refusal string
}

// Edit gives a path new bytes. Without Data, the path becomes what it is for them, or is removed.
type Edit struct {
	Path   string
	Data   []byte
	Remove bool
}

// KeptRef is a ref whose value on one side would be lost, and the new ref that has this value.
type KeptRef struct{ Ref, As string }

// IsRepository reports whether a directory is a git directory. has looks for one of its entries.
func IsRepository(has func(name string) bool) bool {
	return has("HEAD") && has("objects") && (has("refs") || has("packed-refs"))
}

// merger is one attempt at a Merge.
type merger struct {
	Merge
	base, ours, theirs *version
	conflict           string // the first reason

	edits      map[string]Edit
	refs       map[string]string // the refs that change; "" deletes
	kept       []KeptRef
	taken      refSet // see keep
	submodules []string
}

func (m Merge) start() *merger {
	g := &merger{Merge: m, edits: map[string]Edit{}, refs: map[string]string{}}
	g.base, g.ours, g.theirs = newVersion(m.Base, g.fail), newVersion(m.Ours, g.fail), newVersion(m.Theirs, g.fail)
	g.findSubmodules("")
	return g
}

// fail records a conflict. A name, if there is one, replaces the %s.
func (g *merger) fail(format string, names ...string) {
	if len(names) > 0 {
		format = strings.Replace(format, "%s", strconv.Quote(names[0]), 1)
	}
	g.conflict = cmp.Or(g.conflict, format)
}

// Combine returns the result, or else the reason why the sides cannot be combined.
func (m Merge) Combine() (r Result, conflict string) {
	g := m.start()
	switch {
	case !g.differs(g.base, g.theirs, ""):
	case g.Restore:
		m.Base = m.Theirs // so each ref that has moved since then is kept
		r, g.conflict = m.Choose(true), ""
		g.checkFormats()
		if g.conflict != "" {
			r.Refusal = g.conflict
		}
		return r, ""
	case !g.differs(g.base, g.ours, "") && !g.hasDispute() && g.sameHash():
		g.mirror("")
		g.uniteObjects()
	default:
		g.checkCompatible()
		if g.conflict == "" {
			g.uniteObjects()
			g.mergeFiles("")
			g.mergeRefs()
			g.mergeCheckouts()
			g.writeRefs(g.ours)
		}
		return g.result(), g.conflict
	}
	return g.result(), ""
}

// Choose resolves a conflict for one side. The result also has the objects of the other side,
// and under new names the refs that this has moved, if their format can be read.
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

func (g *merger) result() Result {
	r := Result{Kept: g.kept, Submodules: g.submodules}
	var held []string
	for _, p := range g.ours.locks() {
		// They have removed this very file, for example from a fork that was made during a commit.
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

// take makes a path what it is for them. If we lack its directory, it takes that.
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

// differs reports whether two versions of a path differ in more than caches, locks and logs.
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

// mirror makes a path what it is for them, except for objects and locks.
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

// mergeFiles merges what is neither an object nor a ref, nor belongs to a checkout.
func (g *merger) mergeFiles(p string) {
	switch role := roleOf(p); {
	case slices.Contains(g.submodules, p), role != plain && role != cache:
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

// checkFormats fails unless both sides can use each other's objects and refs.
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

// unite gives a file the lines of both sides.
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

// uniteObjects takes all objects that we lack, also those that we have pruned or packed:
// their new commits may need them. Our indexes over several packs stay valid, as no pack goes.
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
