package state

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"reflect"
	"slices"
	"strings"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/kvtest"
	"agentdrive/internal/testing/testsize"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// mergeWorld is a parent P and its fork F, with helpers that work by path.
// The rules of merges and undos are tested in package planner, with the same steps.
type mergeWorld struct {
	*scenario
	drives  map[string]*modelDrive
	request uint64 // of the next merges

	meanwhile func(target *modelDrive) // runs between the prediction and the beginning of a merge
	mayRefuse bool                     // a merge with exclusions may ask for a further exclusion instead
}

func newMergeWorld(t *testing.T) *mergeWorld { return newMergeWorldAt(t, meta.MaxClusterVersion) }

func newMergeWorldAt(t *testing.T, version meta.ClusterVersion) *mergeWorld {
	h := &scenario{world: newWorld(t, 1), blocks: map[chunk.BlockID]string{}, counts: map[string]int{}}
	h.do(&RaiseVersion{Version: version})
	h.do(&InitDrive{Drive: 1, Name: "P"})
	return &mergeWorld{scenario: h, drives: map[string]*modelDrive{"P": h.add(&modelDrive{id: 1})}}
}

func (w *mergeWorld) fork() {
	w.do(&InitFork{Drive: 2, Name: "F", From: meta.Version{Drive: 1}})
	w.drives["F"] = w.add(&modelDrive{id: 2})
}

func (w *mergeWorld) ReadBlock(b meta.BlockRef, off uint32, dst []byte) error {
	copy(dst, w.blocks[b.ID][off:])
	return nil
}

func (w *mergeWorld) call(d *modelDrive, op meta.Op) {
	w.t.Helper()
	if o := w.outcome(d, op); o.Err != nil {
		w.t.Fatalf("%+v: %v", op, o.Err)
	}
}

// mkdirAll returns the inode of the directory.
func (w *mergeWorld) mkdirAll(d *modelDrive, p string) meta.Ino {
	if p != "/" {
		w.outcome(d, &meta.Make{Parent: w.mkdirAll(d, path.Dir(p)), Name: path.Base(p), Mode: meta.ModeDir | 0o755})
	}
	return w.ino(d, p)
}

// put writes a file in place, or creates it.
func (w *mergeWorld) put(d *modelDrive, p, data string) {
	w.call(d, &meta.Make{Parent: w.mkdirAll(d, path.Dir(p)), Name: path.Base(p), Mode: meta.ModeRegular | 0o644})
	w.call(d, &meta.SetAttr{Ino: w.ino(d, p), Set: meta.SetSize})
	b := w.newBlock(data)
	w.call(d, &meta.Write{Ino: w.ino(d, p), Blocks: []meta.NewBlock{b}, Extents: []meta.Extent{{Kind: meta.ExtentBlock, Len: b.Len, Block: b.ID}}})
}

func (w *mergeWorld) move(d *modelDrive, p, q string) {
	w.call(d, &meta.Rename{OldParent: w.ino(d, path.Dir(p)), OldName: path.Base(p), NewParent: w.mkdirAll(d, path.Dir(q)), NewName: path.Base(q)})
}

func (w *mergeWorld) remove(d *modelDrive, p string) {
	if dir := w.ino(d, path.Dir(p)); !w.try(d, &meta.Unlink{Parent: dir, Name: path.Base(p)}) {
		w.call(d, &meta.Rmdir{Parent: dir, Name: path.Base(p)})
	}
}

// mergeInto merges the other drive into target, and checks the result's records.
func (w *mergeWorld) mergeInto(target string, o tree.MergeOptions) meta.MergeReply {
	w.t.Helper()
	d := w.drives[target]
	o.Contents = tree.NewMergeContents(w)
	return w.runPatch(d, meta.Version{Drive: 3 - d.id}, o)
}

func (w *mergeWorld) runPatch(d *modelDrive, from meta.Version, o tree.MergeOptions) meta.MergeReply {
	w.t.Helper()
	begin := BeginMerge{Drive: d.id, ID: 1, From: from, Request: w.request}
	last, before := new(tree.LastPlan), w.view()
	o.Last = last
	_, err := PredictMerge(before, begin, o, w.now(), nil)
	if w.isRefusal(o, err) {
		return meta.MergeReply{}
	}
	w.must(err)
	if w.meanwhile != nil {
		w.meanwhile(d)
	}
	w.do(&begin)
	last.Confirm(kvtest.ChangedKeys(before, w.view(), w.space(d).PlannedKeys()))
	m, _, err := MergeInto(w.view(), d.id)
	w.must(err)
	now := w.now()
	stage := func(last *tree.LastPlan) (pages []*StagePatch, reply meta.MergeReply, err error) {
		o.Last = last
		reply, err = m.StageIf(w.view(), o, now, nil, func(page *StagePatch) error {
			pages = append(pages, page)
			return nil
		})
		return pages, reply, err
	}
	pages, reply, err := stage(last)
	newPages, newReply, newErr := stage(nil)
	if w.isRefusal(o, err) && w.isRefusal(o, newErr) && len(pages)+len(newPages) == 0 {
		w.finishMerge(d)
		return meta.MergeReply{}
	}
	w.must(errors.Join(err, newErr))
	if !reflect.DeepEqual(pages, newPages) || !reflect.DeepEqual(reply, newReply) {
		w.t.Fatalf("with the prediction the reply is %+v, and the patch is not that of a new plan, which gives %+v", reply, newReply)
	}
	for _, page := range pages {
		w.do(page)
	}
	w.finishMerge(d)
	w.compareForkStateWithDiff()
	return reply
}

// isRefusal reports whether a merge was rightly refused because a change would follow a rename to an excluded path.
func (w *mergeWorld) isRefusal(o tree.MergeOptions, err error) bool {
	return w.mayRefuse && len(o.Exclude) > 0 && errs.Is(err, errs.Invalid) && strings.HasPrefix(errs.HintOf(err), "exclude ")
}

// finishMerge applies or discards the staged pages, and checks the result's records.
func (w *mergeWorld) finishMerge(d *modelDrive) {
	w.t.Helper()
	for w.internal(&AdvanceMerge{Drive: d.id, ID: 1}).Err != nil {
	}
	w.must(w.space(d).Check(w.view(), w.problem))
	w.must(tree.CheckBlocks(w.view(), w.problem))
	w.must(CheckFamilies(w.view(), w.problem))
}

// listing has the regular files of a drive, with the text on one line and * if they are executable.
func (w *mergeWorld) listing(drive string) string {
	files, _ := w.read(w.space(w.drives[drive]))
	var list []string
	for _, p := range files.paths() {
		if f := files[p]; !f.isDir() {
			list = append(list, p[1:]+strings.Repeat("*", int(f.mode&1))+"="+strings.ReplaceAll(f.data, "\n", ""))
		}
	}
	return strings.Join(list, " ")
}

// play runs steps such as "P put a 123", where each character is a line. It returns the
// conflicts of all merges.
func (w *mergeWorld) play(steps string) (conflicts []string) {
	for step := range strings.SplitSeq(steps, "; ") {
		words := strings.Fields(step)
		d := w.drives[words[0]]
		switch {
		case step == "fork":
			w.fork()
		case d == nil:
			for _, c := range w.playMerge(words).Conflicts {
				conflicts = append(conflicts, string(c.Path))
			}
		case words[1] == "put":
			w.put(d, "/"+words[2], strings.Join(strings.Split(words[3], ""), "\n")+"\n")
		case words[1] == "line":
			w.put(d, "/"+words[2], words[3])
		case words[1] == "snapshot":
			w.do(&CreateSnapshot{Drive: d.id, Name: "s"})
		case words[1] == "rollback":
			w.runPatch(d, meta.Version{Drive: d.id, Snapshot: "s"}, tree.MergeOptions{})
		case words[1] == "mv":
			w.move(d, "/"+words[2], "/"+words[3])
		case words[1] == "ln":
			w.call(d, &meta.Link{Ino: w.ino(d, "/"+words[2]), Parent: w.ino(d, path.Dir("/"+words[3])), Name: path.Base(words[3])})
		case words[1] == "rm":
			w.remove(d, "/"+words[2])
		case words[1] == "chmod":
			w.call(d, &meta.SetAttr{Ino: w.ino(d, "/"+words[2]), Set: meta.SetMode, Mode: 0o755})
		case words[1] == "mkdir":
			w.mkdirAll(d, "/"+words[2])
		case words[1] == "create":
			w.call(d, &meta.Make{Parent: w.ino(d, path.Dir("/"+words[2])), Name: path.Base(words[2]), Mode: meta.ModeRegular})
		default:
			w.t.Fatalf("unknown step %q", step)
		}
	}
	return conflicts
}

func (w *mergeWorld) playMerge(words []string) meta.MergeReply {
	var o tree.MergeOptions
	o.Update = words[0] == "update"
	for _, word := range words[1:] {
		switch name, value, _ := strings.Cut(word, "="); name {
		case "markers":
			o.Markers = true
		case "path":
			o.Path = meta.RawPath(value)
		case "exclude":
			o.Exclude = append(o.Exclude, value)
		default:
			o.Prefer = meta.MergeSide(word)
		}
	}
	w.must(o.Normalize())
	if o.Update {
		return w.mergeInto("F", o)
	}
	return w.mergeInto("P", o)
}

// collect frees what deleted drives have left, and checks the remaining records.
func (w *mergeWorld) collect() {
	for w.do(&Reclaim{Budget: 500}).(*meta.BytesResult).Data[0] != 1 {
	}
	w.prune()
	w.must(tree.CheckBlocks(w.view(), w.problem))
	w.must(CheckFamilies(w.view(), w.problem))
}

// deleteDrives checks that no pin and no block outlives them.
func (w *mergeWorld) deleteDrives() {
	for _, name := range []string{"P", "F"} {
		if slices.Contains(w.scenario.drives, w.drives[name]) {
			w.deleteDrive(w.drives[name])
		}
		w.collect()
	}
	w.must(layers.EachValue(w.view(), 'E', func(key, _ []byte) error { return fmt.Errorf("the extent %q is left", key) }))
}

// Both drives change at random, with hard links, attributes and directory quotas, and merge in both
// directions. The records stay valid, and an update and a merge together make the drives equal.
func TestMergesInBothDirections(t *testing.T) {
	for seed := range uint64(testsize.Of(30, 500)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w := newMergeWorldAt(t, meta.ClusterV4+meta.ClusterVersion(min(seed%3, 1)))
			w.r, w.mayRefuse = rand.New(rand.NewPCG(seed, 3)), true
			read := func(name string) *modelDrive {
				d := w.drives[name]
				d.files, _ = w.read(w.space(d))
				return d
			}
			change := func(name string, steps int) {
				for d := read(name); steps > 0; steps-- {
					w.changeFiles(d)
					if w.r.IntN(4) == 0 {
						w.rewrite(d, pick(w.r, d.files.paths()))
					}
				}
			}
			change("P", 60)
			for _, p := range w.drives["P"].files.paths() {
				if p != "/" && w.drives["P"].files[p].isDir() && seed%2 == 0 {
					w.do(limitDir(1, p, 1<<30, 1000))
				}
			}
			w.compareQuotasWithWalk(read("P"))
			w.fork()
			for range 8 {
				change("P", w.r.IntN(10))
				change("F", w.r.IntN(10))
				w.compareForkStateWithDiff()
				side := pick(w.r, []string{"ours", "theirs"})
				w.meanwhile = func(target *modelDrive) {
					target.files, _ = w.read(w.space(target))
					for range w.r.IntN(3) {
						w.changeFiles(target)
					}
				}
				w.play(pick(w.r, []string{"merge ", "merge exclude=b ", "update markers ", "update exclude=a* "}) + side)
				w.meanwhile = nil
				w.compareQuotasWithWalk(read("P"))
				if w.r.IntN(2) == 0 {
					conflicts := w.play("update " + side)
					if again := w.play("merge"); again != nil {
						t.Fatalf("conflicts %q after an update with %q", again, conflicts)
					}
					if diff := read("P").files.diff(read("F").files); len(diff) > 0 {
						t.Fatalf("the drives differ: %v", diff)
					}
				}
			}
			files := read("P").files
			w.deleteDrive(w.drives["F"])
			w.collect()
			w.wantFiles(w.space(w.drives["P"]), files)
			w.deleteDrives()
		})
	}
}
