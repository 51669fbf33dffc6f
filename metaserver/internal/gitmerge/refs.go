package gitmerge

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
)

// Refs are merged three-way by value, wherever they are stored. For example:
//
//	ref      base  ours  theirs  result
//	feature  c1    c1    c2      c2
//	old      c1    c1    none    deleted
//	main     c1    c3    c4      c3, and from-FORK/main gets c4
//	dev      c1    c2    c5      c5, if c5 descends from c2 (a fast-forward)

// The value of a ref is the name of an object, or symbolic followed by the name of another ref. It is "" if the ref does not exist.
const (
	symbolic = "ref: "
	stash    = "refs/stash"
	branches = "refs/heads/"
)

func isObjectName(s string) bool {
	_, err := hex.DecodeString(s)
	return err == nil && (len(s) == 40 || len(s) == 64)
}

// parsePackedRefs drops the peeled values of tags, which git can work out again. ok is false if the file is damaged.
func parsePackedRefs(data []byte) (refs map[string]string, ok bool) {
	refs = map[string]string{}
	for line := range strings.Lines(string(data)) {
		value, name, _ := strings.Cut(strings.TrimRight(line, "\r\n"), " ")
		switch {
		case line[0] == '#', line[0] == '^':
		case isObjectName(value) && strings.HasPrefix(name, "refs/"):
			refs[name] = value
		default:
			return refs, false
		}
	}
	return refs, true
}

// formatPackedRefs writes no header. GitPython refuses a header that does not promise peeled tags.
func formatPackedRefs(refs map[string]string) (data []byte) {
	for _, name := range slices.Sorted(maps.Keys(refs)) {
		data = fmt.Appendf(data, "%s %s\n", refs[name], name)
	}
	return data
}

func (v *version) packedRefs() map[string]string {
	if v.packed == nil {
		var ok bool
		if v.packed, ok = parsePackedRefs(v.read("packed-refs")); !ok {
			v.fail("%s is damaged", "packed-refs")
		}
	}
	return v.packed
}

// looseRefs returns the paths of all files below refs/, which includes lock files.
func (v *version) looseRefs() []string {
	if v.loose == nil {
		v.loose = []string{}
		for todo := children("refs", v); len(todo) > 0; todo = todo[1:] {
			if p := todo[0]; v.Stat(p).Type == Directory {
				todo = append(todo, children(p, v)...)
			} else {
				v.loose = append(v.loose, p)
			}
		}
	}
	return v.loose
}

func (v *version) refNames() []string {
	return slices.AppendSeq(slices.Clone(v.looseRefs()), maps.Keys(v.packedRefs()))
}

// ref returns the value of a ref or a HEAD. As in git, a loose file overrides packed-refs.
func (v *version) ref(name string) string {
	if t := v.Stat(name).Type; t == Missing || t == Directory {
		return v.packedRefs()[name]
	}
	value := strings.TrimSpace(string(v.read(name)))
	if !isObjectName(value) && !strings.HasPrefix(value, symbolic) {
		v.fail("%s is damaged", name)
		return ""
	}
	return value
}

// resolve follows symbolic refs to an object, with ref reading each value. It returns "" for a branch without commits.
func resolve(name string, ref func(string) string) string {
	for range 5 {
		target, ok := strings.CutPrefix(ref(name), symbolic)
		if !ok {
			return target
		}
		name = target
	}
	return ""
}

// values returns what a ref keeps alive: its value and, for the stash, the older entries, which are only in its log.
func (v *version) values(name string) (values []string) {
	if name == stash {
		for line := range bytes.Lines(v.read("logs/" + stash)) {
			if fields := strings.Fields(string(line)); len(fields) > 1 && isObjectName(fields[1]) {
				values = append(values, fields[1])
			}
		}
	}
	if value := v.ref(name); value != "" {
		values = append(values, value)
	}
	return slices.Compact(values)
}

func sameRef(a, b *version, name string) bool {
	if f := a.Stat(name); name != stash && f.Type == Regular && f.Stamp == b.Stat(name).Stamp {
		return true
	}
	return slices.Equal(a.values(name), b.values(name))
}

// changedRefs returns the sorted refs below refs/ that a side has added, moved or deleted.
func (g *merger) changedRefs(v *version) []string {
	names := append(v.refNames(), g.base.refNames()...)
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool {
		return roleOf(name) == lock || sameRef(g.base, v, name)
	})
}

// merged returns the value of a ref in the result so far.
func (g *merger) merged(name string) string {
	if value, ok := g.refs[name]; ok {
		return value
	}
	return g.ours.ref(name)
}

// mergeRefs takes each ref that only theirs has changed. If both sides have changed a ref differently, ours
// stays, and their value is kept under a new name. Deletions come first, because deleting the ref a
// makes room for the ref a/b.
func (g *merger) mergeRefs() {
	var moved, rejected []string
	for _, name := range g.changedRefs(g.theirs) {
		switch {
		case sameRef(g.ours, g.theirs, name):
		case !sameRef(g.base, g.ours, name), g.isDisputed(name):
			if ahead, behind := g.compareBranch(name); ahead {
				moved = append(moved, name)
			} else if !behind {
				rejected = append(rejected, name)
			}
		case g.theirs.ref(name) == "":
			g.move(name)
		default:
			moved = append(moved, name)
		}
	}
	taken := g.takenNames(g.ours)
	for _, name := range moved {
		if g.ours.ref(name) == "" && taken.blocks(name) {
			rejected = append(rejected, name)
		} else {
			g.move(name)
		}
	}
	for _, name := range rejected {
		g.keep(name, g.theirs, g.ours, theirLabel+g.Name)
	}
}

// compareBranch reports whether their value of a branch is a fast-forward from ours, and whether ours contains
// it already. If ours was reset or rebased, a fast-forward would bring back the commits that we have dropped.
func (g *merger) compareBranch(name string) (ahead, behind bool) {
	base, ours, theirs := g.base.ref(name), g.ours.ref(name), g.theirs.ref(name)
	if !strings.HasPrefix(name, branches) && !strings.HasPrefix(name, "refs/remotes/") || !isObjectName(ours) || !isObjectName(theirs) {
		return false, false
	}
	shared := g.commits.mergeBase(ours, theirs)
	return shared == ours && !g.Undo && (base == "" || g.commits.descends(ours, base)), shared == theirs
}

// move gives a ref their value.
func (g *merger) move(name string) {
	g.refs[name] = g.theirs.ref(name)
	g.mergeLog(name)
}

// mergeLog brings their entries into the reflog of a ref that takes their value.
func (g *merger) mergeLog(name string) {
	p := "logs/" + name
	if path.Base(name) == "HEAD" && !strings.HasPrefix(name, "refs/") {
		p = path.Join(path.Dir(name), "logs/HEAD")
	}
	switch ours := g.ours.Stat(p); {
	case !g.ours.canHold(p), ours.Stamp == g.theirs.Stat(p).Stamp:
	case g.theirs.ref(name) == "":
		if ours.Type == Regular {
			g.edits[p] = Edit{Path: p, Remove: true}
		}
	case g.theirs.Stat(p).Type != Regular:
	case name == stash, ours.Type == Missing, ours.Stamp == g.base.Stat(p).Stamp:
		g.take(p)
	default:
		g.write(p, appendNewLines(g.ours.read(p), g.theirs.read(p), g.base.read(p)))
	}
}

// refSet has the names of refs, and the directories above them with a final slash.
type refSet map[string]bool

func (s refSet) add(name string) {
	s[name] = true
	for dir := path.Dir(name); dir != "." && dir != "/"; dir = path.Dir(dir) {
		s[dir+"/"] = true
	}
}

// blocks reports whether a ref in the set rules out a name. Git cannot have both the refs a and a/b.
func (s refSet) blocks(name string) bool {
	for dir := path.Dir(name); dir != "." && dir != "/"; dir = path.Dir(dir) {
		if s[dir] {
			return true
		}
	}
	return s[name+"/"]
}

// takenNames returns the names of the refs in the result so far, if the result starts from the refs of v.
func (g *merger) takenNames(v *version) refSet {
	taken := refSet{}
	for _, name := range slices.AppendSeq(v.refNames(), maps.Keys(g.refs)) {
		if value, changed := g.refs[name]; !changed || value != "" {
			taken.add(name)
		}
	}
	return taken
}

// maxAttempts bounds the search for a free name in keep.
const maxAttempts = 1000

var unsafeInLabel = regexp.MustCompile(`[^A-Za-z0-9_-]`)

// keptName puts a label into the name of a ref. A branch stays a branch, so "git branch" shows it. With the
// label "from-f", refs/heads/main becomes refs/heads/from-f/main, and refs/tags/v1 becomes
// refs/from-f/tags/v1. The second attempt has the label "from-f-2".
func keptName(name, label string, attempt int) string {
	label = unsafeInLabel.ReplaceAllString(label, "-")
	if attempt > 1 {
		label += fmt.Sprint("-", attempt)
	}
	if branch, ok := strings.CutPrefix(name, branches); ok {
		return branches + label + "/" + branch
	}
	return "refs/" + label + "/" + strings.TrimPrefix(name, "refs/")
}

// keep gives a new name to each of the loser's values of a ref. If an earlier merge has used that name,
// keep advances it only if the new commit descends from the old one, so that no commit becomes
// unreachable, and only if no checkout is on it. Otherwise it tries the next name.
func (g *merger) keep(name string, loser, winner *version, label string) {
	known := append(g.base.values(name), winner.values(name)...)
	for _, value := range loser.values(name) {
		if !isObjectName(value) || name == stash && slices.Contains(known, value) {
			continue
		}
		if g.taken == nil {
			g.taken = g.takenNames(winner)
		}
		for attempt := 1; ; attempt++ {
			if attempt > maxAttempts {
				g.fail("there is no free name to keep %s", name)
				return
			}
			as := keptName(name, label, attempt)
			if name == stash {
				as += "/" + value[:12]
			}
			old, changed := g.refs[as]
			if !changed {
				old = winner.ref(as)
			}
			canAdvance := old != "" && !changed && winner == g.ours && !g.isCheckedOut(as) && g.commits.descends(value, old)
			if !g.taken.blocks(as) && (old == "" || old == value || canAdvance) {
				g.refs[as], g.kept = value, append(g.kept, KeptRef{name, as})
				g.taken.add(as)
				break
			}
		}
	}
}

// keepReplaced gives a new name to our value of each ref or HEAD that has taken their value.
func (g *merger) keepReplaced() {
	for _, name := range append(slices.Sorted(maps.Keys(g.refs)), g.heads(g.ours)...) {
		_, moved := g.refs[name]
		if _, edited := g.edits[name]; moved || edited {
			g.keep(name, g.ours, g.ours, ourLabel)
		}
	}
}

// isDisputed reports whether their value of a ref or HEAD only seems to be a change from ours.
//
// For example, the parent and the fork have both committed to main. An update leaves the fork's main
// alone, and makes the parent's state the base. In the next merge, the base and ours agree on main, so
// it seems that only the fork has moved it. But taking the fork's value would drop the parent's commit.
// So in a crossed merge, their value counts only if it descends from ours.
func (g *merger) isDisputed(name string) bool {
	ours, theirs := g.ours.ref(name), g.theirs.ref(name)
	switch {
	case !g.Crossed, ours == "":
		return false
	case name == stash:
		entries := g.theirs.values(name)
		return slices.ContainsFunc(g.ours.values(name), func(entry string) bool { return !slices.Contains(entries, entry) })
	case theirs == "":
		return g.theirs.ref(keptName(name, theirLabel+g.OurName, 1)) == ours
	}
	return !g.commits.descends(theirs, ours)
}

// hasDispute reports whether any ref or HEAD is disputed. Refs that cannot be read count as disputed.
func (g *merger) hasDispute() bool {
	if !g.Crossed {
		return false
	}
	g.checkFormats()
	return slices.ContainsFunc(append(g.changedRefs(g.theirs), g.heads(g.theirs)...), g.isDisputed) || g.conflict != ""
}

// writeRefs adds the edits that store g.refs on top of the refs of v, the winning side. It takes their
// loose file if that has the right value and ours has its directory. Any other ref goes into
// packed-refs, which needs no new directory. A symbolic ref cannot be packed, so it must be their file.
func (g *merger) writeRefs(v *version) {
	packed := maps.Clone(v.packedRefs())
	for _, name := range slices.Sorted(maps.Keys(g.refs)) {
		value := g.refs[name]
		isTheirFile := v == g.ours && g.theirs.Stat(name).Type == Regular && g.theirs.ref(name) == value && v.canHold(name)
		switch first := g.ours.firstMissing(name); {
		case isTheirFile && first == name:
			g.take(name)
		case strings.HasPrefix(value, symbolic):
			if !isTheirFile || !g.agreesBelow(first) {
				g.fail("%s cannot be added", name)
			}
			g.take(name)
		case value == v.ref(name):
		default:
			packed[name] = value
			if value == "" {
				delete(packed, name)
			}
			if v == g.ours && v.Stat(name).Type == Regular {
				g.edits[name] = Edit{Path: name, Remove: true}
			}
		}
	}
	if !maps.Equal(packed, v.packedRefs()) {
		g.write("packed-refs", formatPackedRefs(packed))
	}
}

// agreesBelow reports whether all their loose refs below dir have the values of the result, so that the whole directory can be taken.
func (g *merger) agreesBelow(dir string) bool {
	return !slices.ContainsFunc(g.theirs.looseRefs(), func(name string) bool {
		return strings.HasPrefix(name, dir+"/") && roleOf(name) != lock && g.theirs.ref(name) != g.merged(name)
	})
}
