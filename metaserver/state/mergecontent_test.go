package state

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// mergeWorld is a parent P and its fork F, with helpers that work by path.
type mergeWorld struct {
	*history
	drives  map[string]*modelDrive
	reads   int
	request uint64 // of the next merges
}

func newMergeWorld(t *testing.T) *mergeWorld {
	h := &history{world: newWorld(t, 1), blocks: map[chunk.BlockID]string{}, counts: map[string]int{}}
	h.do(&RaiseVersion{Version: meta.ClusterV4})
	h.do(&InitDrive{Drive: 1, Name: "P"})
	return &mergeWorld{history: h, drives: map[string]*modelDrive{"P": h.add(&modelDrive{id: 1})}}
}

func (w *mergeWorld) fork() {
	w.do(&InitFork{Drive: 2, Name: "F", From: meta.Version{Drive: 1}})
	w.drives["F"] = w.add(&modelDrive{id: 2})
}

func (w *mergeWorld) ReadBlock(b meta.BlockRef, off uint32, dst []byte) error {
	w.reads++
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
	if o.Contents == nil {
		o.Contents = tree.NewMergeContents(w)
	}
	return w.runPatch(d, meta.Version{Drive: 3 - d.id}, o)
}

func (w *mergeWorld) runPatch(d *modelDrive, from meta.Version, o tree.MergeOptions) meta.MergeReply {
	w.t.Helper()
	w.do(&BeginMerge{Drive: d.id, ID: 1, From: from, Request: w.request})
	m, _, err := MergeInto(w.view(), d.id)
	w.must(err)
	reply, err := m.StageIf(w.view(), o, w.now(), nil, func(page *StagePatch) error { w.do(page); return nil })
	w.must(err)
	for w.internal(&AdvanceMerge{Drive: d.id, ID: 1}).Err != nil {
	}
	w.must(w.space(d).Check(w.view(), w.problem))
	w.must(tree.CheckBlocks(w.view(), w.problem))
	w.must(CheckFamilies(w.view(), w.problem))
	return reply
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
		case words[0] == "has":
			if got, want := w.listing(words[1]), strings.Join(words[2:], " "); got != want {
				w.t.Errorf("%s has %q, want %q", words[1], got, want)
			}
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
		case words[1] == "rm":
			w.remove(d, "/"+words[2])
		case words[1] == "chmod":
			w.call(d, &meta.SetAttr{Ino: w.ino(d, "/"+words[2]), Set: meta.SetMode, Mode: 0o755})
		case words[1] == "xattr":
			w.call(d, &meta.SetXattr{Ino: w.ino(d, "/"+words[2]), Name: modelXattr, Value: []byte(w.text(2000))})
		default:
			w.run(d, words[1:])
		}
	}
	return conflicts
}

func (w *mergeWorld) playMerge(words []string) meta.MergeReply {
	var o tree.MergeOptions
	o.Update = words[0] == "update"
	for _, word := range words[1:] {
		switch name, value, _ := strings.Cut(word, "="); name {
		case "whole":
			o.WholeFiles = true
		case "markers":
			o.Markers = true
		case "gitignore":
			o.Gitignore = true
		case "exclude":
			o.Exclude = append(o.Exclude, value)
		case "path":
			o.Path = meta.RawPath(value)
		case "keep":
			o.Ours = append(o.Ours, meta.RawPath(value))
		case "take":
			o.Theirs = append(o.Theirs, meta.RawPath(value))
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

// deleteDrives checks that no pin and no block outlives them.
func (w *mergeWorld) deleteDrives() {
	for _, name := range []string{"P", "F"} {
		w.deleteDrive(w.drives[name])
		for w.do(&Reclaim{Budget: 500}).(*meta.BytesResult).Data[0] != 1 {
		}
		w.prune()
		w.must(CheckFamilies(w.view(), w.problem))
	}
	w.must(layers.EachValue(w.view(), 'E', func(key, _ []byte) error { return fmt.Errorf("the extent %q is left", key) }))
}

type mergeCase struct{ steps, conflicts, want string }

// runMergeCases starts each with the files a and d/b.
func runMergeCases(t *testing.T, cases []mergeCase) {
	for _, c := range cases {
		t.Run(c.steps, func(t *testing.T) {
			w := newMergeWorld(t)
			conflicts := strings.Join(w.play("P put a 12345; P put d/b 678; fork; "+c.steps), " ")
			if got := w.listing("P"); got != c.want || conflicts != c.conflicts {
				t.Errorf("got %q with conflicts %q, want %q with %q", got, conflicts, c.want, c.conflicts)
			}
			w.deleteDrives()
		})
	}
}

func TestMergeContents(t *testing.T) {
	runMergeCases(t, []mergeCase{
		{"P put a x2345; F put a 1234y; merge", "", "a=x234y d/b=678"},
		{"P put a x2345; F put a 1234y; merge whole", "/a", "a=x2345 d/b=678"},
		{"P put a x2345; F put a 1234y; merge; F put a 1234z; merge", "", "a=x234z d/b=678"},
		{"P put a x2345; F put a 1y345; merge", "/a", "a=x2345 d/b=678"},
		{"P put a x2345; F put a 1234\x00; merge", "/a", "a=x2345 d/b=678"},
		{"P put a 12345; F put a 1234\x00; merge", "", "a=1234\x00 d/b=678"},
		{"P put n/m 1; F put n/m 1; merge", "", "a=12345 d/b=678 n/m=1"},
		{"P put n 1; F put n 2; merge", "/n", "a=12345 d/b=678 n=1"},
		{"P put n 1; F put n 1; F chmod n; merge", "/n", "a=12345 d/b=678 n=1"},
		{"P chmod a; F put a 1; merge", "", "a*=1 d/b=678"},
		{"F chmod a; P put a 1; merge", "", "a*=1 d/b=678"},
		{"P xattr a; P put a x2345; F put a 1234y; merge", "", "a=x234y d/b=678"},
		{"F xattr a; P put a x2345; F put a 1234y; merge", "", "a=x234y d/b=678"},
		{"P put a 12345; F rm a; merge", "", "d/b=678"},
		{"P put a 1; F rm a; merge", "/a", "a=1 d/b=678"},
		{"P ln a c; P put a x2345; F put a 1234y; merge", "/a", "a=x2345 c=x2345 d/b=678"},
	})
}

func TestMergeFollowsRenames(t *testing.T) {
	runMergeCases(t, []mergeCase{
		{"P mv a c; F put a 1; merge; F put a 2; merge", "", "c=2 d/b=678"},
		{"F mv a n/c; P put a 1; merge", "", "d/b=678 n/c=1"},
		{"F mv a c; F put c x2345; P put a 1234y; merge", "", "c=x234y d/b=678"},
		{"F mv a c; F put c 2; P put a 1; merge theirs", "/c", "c=2 d/b=678"},
		{"P mv a c; F mv a c; P put c x2345; F put c 1234y; merge", "", "c=x234y d/b=678"},
		{"P mv d e; F put d/b 1; F put d/n 2; merge", "", "a=12345 e/b=1 e/n=2"},
		{"F mv d n/e; F put n/e/m 3; P put d/b 1; P put d/n 2; merge", "", "a=12345 n/e/b=1 n/e/m=3 n/e/n=2"},
		{"F mv d e; F mv a e/a; P put a 1; P put d/b 2; merge", "", "e/a=1 e/b=2"},
		{"F mv a a~; F put a 1234y; P put a x2345; merge", "", "a=x234y a~=12345 d/b=678"},
		{"P mv a p; F mv a f; merge ours", "/a", "d/b=678 f=12345 p=12345"},
		{"P mv a p; F rm a; merge", "/a", "d/b=678 p=12345"},
		{"P rm a; F mv a f; merge", "/a", "d/b=678"},
		{"F mv a c; P put a 1; P put c 2; merge", "/a /c", "a=1 c=2 d/b=678"},
		{"P mv a d/a; F put a 1; F rm d/b; F rm d; merge theirs", "/a /d", "a=1"},
	})
}

func TestMergedFilesGetThePresentTime(t *testing.T) {
	w := newMergeWorld(t)
	w.play("P put lines 123; P put source 1; fork; F put lines 12y; F put source 2; F put object 2; P put lines x23; P put program 1; merge")
	_, times := w.read(w.space(w.drives["P"]))
	if !(times["/program"] < times["/source"] && times["/source"] < times["/object"] && times["/object"] < times["/lines"]) {
		t.Errorf("wrong order: %v", times)
	}
	w.play("F chmod source; F chmod lines; merge")
	if _, later := w.read(w.space(w.drives["P"])); later["/source"] != times["/source"] || later["/lines"] != times["/lines"] {
		t.Errorf("the next merge changed the times from %v to %v", times, later)
	}
}

func TestSecondPlanReadsNothing(t *testing.T) {
	w := newMergeWorld(t)
	w.play("P put a 123; fork; P put a x23; F put a 12y; P put n 1; F put n 1")
	o := tree.MergeOptions{Contents: tree.NewMergeContents(w)}
	_, err := PreviewMergeWith(w.view(), 2, o)
	w.must(err)
	first := w.reads
	if reply := w.mergeInto("P", o); !reply.Applied || first == 0 || w.reads != first {
		t.Errorf("%+v after %d and %d reads", reply, first, w.reads)
	}
}

func TestRemovalBelowTangledRenameConflicts(t *testing.T) {
	w := newMergeWorld(t)
	conflicts := w.play("P put d/b 1; P put t/h 2; P put t/i 3; fork; P mv t d/t; F rm t/i; F mv d e; merge")
	if !slices.Equal(conflicts, []string{"/t"}) {
		t.Errorf("conflicts %q, and the parent has %q", conflicts, w.listing("P"))
	}
}
