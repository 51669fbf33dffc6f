package planner_test

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

var undoSeeds = flag.Int("undo.seeds", 200, "histories of TestUndoAgreesWithReplay")

// modelNode is a file or directory. Operations name it by its index, so they can be replayed wherever it is.
type modelNode struct {
	parent     int
	name, text string
	dir        bool
	executable bool
}

// modelTree has no entry for the root, which is 0.
type modelTree map[int]modelNode

func (m modelTree) path(id int) string {
	if id == 0 {
		return "/"
	}
	return path.Join(m.path(m[id].parent), m[id].name)
}

func (m modelTree) children(id int) []int {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(m)), func(child int) bool { return m[child].parent != id })
}

func (m modelTree) files() map[string]string {
	files := map[string]string{}
	for id, n := range m {
		files[m.path(id)] = fmt.Sprint(n.dir, n.executable, n.text)
	}
	return files
}

type modelOp struct {
	author, kind string
	id           int
	node         modelNode // the new place, or the new line
}

// apply reports false if the operation is impossible.
func (m modelTree) apply(op modelOp) bool {
	n, exists := m[op.id]
	if exists == (op.kind == "create") {
		return false
	}
	switch op.kind {
	case "create", "move":
		taken := slices.ContainsFunc(m.children(op.node.parent), func(id int) bool { return m[id].name == op.node.name })
		if taken || op.node.parent != 0 && !m[op.node.parent].dir || exists && strings.HasPrefix(m.path(op.node.parent)+"/", m.path(op.id)+"/") {
			return false
		}
		n.parent, n.name = op.node.parent, op.node.name
		if !exists {
			n = op.node
		}
	case "remove":
		if len(m.children(op.id)) > 0 {
			return false
		}
		delete(m, op.id)
		return true
	case "append":
		n.text += op.node.text
	case "save":
		n.text = op.node.text + n.text
	case "overwrite":
		n.text = op.node.text
	case "chmod":
		n.executable = true
	}
	m[op.id] = n
	return true
}

type undoModel struct {
	historyWorld
	tree modelTree
	ops  []modelOp
}

func (u *undoModel) randomOps(author string) {
	u.serial++
	all := slices.Sorted(maps.Keys(u.tree))
	dirs := append(slices.DeleteFunc(slices.Clone(all), func(id int) bool { return !u.tree[id].dir }), 0)
	op := modelOp{author, pick(u.r, strings.Fields("create create create move remove append append append save save overwrite chmod")), u.serial, modelNode{
		parent: pick(u.r, dirs), name: fmt.Sprint("n", u.r.IntN(12)), text: fmt.Sprint(author, u.serial, "\n"),
	}}
	if op.kind != "create" && len(all) > 0 {
		op.id = pick(u.r, all)
	} else if u.r.IntN(3) == 0 {
		op.kind, op.node.dir, op.node.text = "create", true, ""
	}
	ownFile := func(x modelOp) bool {
		return x.id == op.id && x.author == "A" && (x.kind == "create" || x.kind == "overwrite")
	}
	if author != "A" && (op.kind == "overwrite" || slices.ContainsFunc(u.ops, ownFile)) && u.r.IntN(4) > 0 {
		return // most of these would be conflicts
	}
	if op.kind == "remove" {
		u.removeAll(op)
	} else if !u.tree[op.id].dir || op.kind == "move" {
		u.execute(op)
	}
}

func (u *undoModel) removeAll(op modelOp) {
	for _, child := range u.tree.children(op.id) {
		u.removeAll(modelOp{author: op.author, kind: "remove", id: child})
	}
	u.execute(op)
}

func (u *undoModel) execute(op modelOp) {
	d, old := u.drives[op.author], u.tree.path(op.id)
	if !u.tree.apply(op) {
		return
	}
	u.ops = append(u.ops, op)
	n, p := u.tree[op.id], u.tree.path(op.id)
	u.t.Log(op.author, op.kind, old, p, strings.TrimSpace(op.node.text))
	switch {
	case op.kind == "remove":
		u.remove(d, old)
	case op.kind == "move":
		u.move(d, old, p)
	case n.dir:
		u.mkdirAll(d, p)
	case op.kind == "append":
		u.append(op.author, p, strings.TrimSpace(op.node.text))
	case op.kind == "chmod":
		u.call(d, &meta.SetAttr{Ino: u.ino(d, p), Set: meta.SetMode, Mode: 0o755})
	case op.kind == "save" && !n.executable: // as an editor does
		u.put(d, p+".tmp", n.text)
		u.move(d, p+".tmp", p)
	default:
		u.put(d, p, n.text)
	}
}

func (u *undoModel) files() map[string]string {
	stored := u.read(u.drives["P"])
	files := map[string]string{}
	for p, f := range stored {
		files[p] = fmt.Sprint(f.IsDir(), !f.IsDir() && f.Mode&1 != 0, f.data)
	}
	delete(files, "/")
	return files
}

// An undo reports a conflict and changes nothing, or it keeps every line of the other authors. If
// their operations are possible without those that are undone, it gives the result of that replay.
func TestUndoAgreesWithReplay(t *testing.T) {
	need.Time(t)
	counts := map[string]int{}
	for seed := range uint64(*undoSeeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			u := &undoModel{historyWorld: newHistoryWorld(t, ""), tree: modelTree{}}
			u.r = rand.New(rand.NewPCG(seed, 2))
			for range 40 {
				u.randomOps("P")
			}
			u.execute(modelOp{"A", "create", -1, modelNode{name: "first", text: "A\n"}})
			for range 3 + seed%25 {
				author := pick(u.r, []string{"A", "A", "B", "C"})
				u.randomOps(author)
			}
			counts[u.undoAndCompare()]++
		})
	}
	t.Log(counts)
	if counts["replayed"] < *undoSeeds/3 || counts["conflict"] == 0 || counts["dependent"] == 0 {
		t.Errorf("the histories are one-sided: %v", counts)
	}
}

func (u *undoModel) undoAndCompare() string {
	replay, possible, did := modelTree{}, true, map[modelOp]bool{}
	for _, op := range u.ops {
		byA := func(kind string) bool { return did[modelOp{kind: kind, id: op.id}] }
		if op.author == "A" {
			did[modelOp{kind: op.kind, id: op.id}] = true
			continue
		}
		// A drive cannot see that a mode was set twice, or that a file which was replaced and renamed is the same.
		hidden := op.kind == "chmod" && byA("chmod") || byA("save") && byA("move")
		possible = replay.apply(op) && possible && !hidden
	}
	before := u.files()
	conflicts, after := u.revert(by("A")), u.files()
	if conflicts != "" {
		if !maps.Equal(before, after) {
			u.t.Errorf("conflicts %q, but the drive has changed", conflicts)
		}
		call := meta.RevertCall{Selection: meta.Selection{By: "A"}, Prefer: meta.MergeOurs}
		u.revert(call)
		u.wantOthersLines()
		u.wantNothingUndone(call)
		return "conflict"
	}
	u.wantOthersLines()
	if possible && !maps.Equal(after, replay.files()) {
		u.t.Errorf("it differs from the replay: %s", differences(after, replay.files()))
	}
	if maps.Equal(before, after) {
		return "nothing"
	}
	u.wantNothingUndone(by("A"))
	if conflicts := u.revert(by("undo/A")); conflicts != "" || !maps.Equal(u.files(), before) {
		u.t.Errorf("the undo of the undo has the conflicts %q, and differs: %s", conflicts, differences(u.files(), before))
	}
	part := by("A")
	part.Path = meta.RawPath(pick(u.r, slices.Sorted(maps.Keys(before))))
	if u.canRevert(part) {
		u.revert(part)
	}
	if conflicts := u.revert(by("A")); conflicts != "" || !maps.Equal(u.files(), after) {
		u.t.Errorf("after an undo of %s, that of the rest has the conflicts %q, and differs: %s", part.Path, conflicts, differences(u.files(), after))
	}
	for range 10 {
		u.tangle(u.r, "B", nil, false)
	}
	u.wantNothingUndone(by("A"))
	return map[bool]string{true: "replayed", false: "dependent"}[possible]
}

// wantNothingUndone repeats an undo. Only one that has left conflicts may report any.
func (u *undoModel) wantNothingUndone(call meta.RevertCall) {
	u.t.Helper()
	before := u.files()
	if conflicts := u.revert(call); conflicts != "" && call.Prefer == "" || !maps.Equal(u.files(), before) {
		u.t.Errorf("a repeated undo has the conflicts %q, and differs: %s", conflicts, differences(u.files(), before))
	}
}

func differences(got, want map[string]string) (list []string) {
	all := maps.Clone(got)
	maps.Copy(all, want)
	for _, p := range slices.Sorted(maps.Keys(all)) {
		if got[p] != want[p] {
			list = append(list, fmt.Sprintf("%s is %q, want %q;", p, got[p], want[p]))
		}
	}
	return list
}

func (u *undoModel) wantOthersLines() {
	kept := fmt.Sprint(u.files())
	for _, n := range u.tree {
		for line := range strings.Lines(n.text) {
			if line[0] != 'A' && !strings.Contains(kept, line) {
				u.t.Errorf("the line %q is lost", line)
			}
		}
	}
}
