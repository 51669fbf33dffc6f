package planner_test

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// mergeWorld is a state machine with a parent P and its fork F, and helpers that work by path.
// The tests reach the planner as a server does, so they also check the records that its patches leave.
type mergeWorld struct {
	t       *testing.T
	r       *rand.Rand
	machine *state.Machine
	db      *kv.Mem
	index   uint64 // of the last entry; each takes a second
	serial  int
	drives  map[string]*modelDrive
	blocks  map[chunk.BlockID]string
	reads   int // of blocks
}

// modelDrive is a session of a drive.
type modelDrive struct {
	id      meta.DriveID
	session *meta.SessionResult
}

func newMergeWorld(t *testing.T) *mergeWorld {
	w := &mergeWorld{t: t, machine: state.NewMachine(1), db: kv.NewMem(), drives: map[string]*modelDrive{}, blocks: map[chunk.BlockID]string{}}
	w.do(&state.RaiseVersion{Version: meta.MaxClusterVersion})
	w.do(&state.InitDrive{Drive: 1, Name: "P"})
	w.mount("P", 1, nil)
	return w
}

func (w *mergeWorld) mount(name string, drive meta.DriveID, labels map[string]string) {
	open := meta.Open{Nonce: [16]byte{name[0]}, Capability: meta.Capability{Drive: drive, Path: "/", Facts: meta.TokenFacts{Labels: labels}}}
	w.drives[name] = &modelDrive{drive, w.do(&state.OpenSession{Open: open}).(*meta.SessionResult)}
}

func pick[T any](r *rand.Rand, list []T) T { return list[r.IntN(len(list))] }

func (w *mergeWorld) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *mergeWorld) problem(text string) { w.t.Fatal(text) }

func (w *mergeWorld) view() kv.View { return w.db.View() }

func (w *mergeWorld) now() int64 { return int64(w.index) * 1e9 }

// apply runs one entry. A machine without caches must write the same.
func (w *mergeWorld) apply(item state.Item) meta.Outcome {
	w.index++
	entry, tx, uncached := state.EncodeEntry(nil, &state.Entry{Now: w.now(), Items: []state.Item{item}}), w.db.Begin(), kv.NewOverlay(w.view())
	_, uncachedErr := (&state.Machine{Group: 1}).ApplyChecked(uncached, w.index, 1, entry)
	result, err := w.machine.ApplyChecked(tx, w.index, 1, entry)
	w.must(cmp.Or(uncachedErr, err))
	if !bytes.Equal(writesOf(uncached), writesOf(tx.Overlay)) {
		w.t.Fatalf("entry %d depends on the cache", w.index)
	}
	tx.Commit()
	out, err := state.DecodeOutcomes(result)
	w.must(err)
	return out.List[0]
}

func writesOf(o *kv.Overlay) (all []byte) {
	o.Each(func(key, val []byte, _ bool) bool {
		all = append(append(all, key...), val...)
		return true
	})
	return all
}

func (w *mergeWorld) do(op state.Internal) meta.Result {
	w.t.Helper()
	o := w.apply(state.Item{Internal: op})
	res, err := o.Unpack()
	w.must(err)
	return res
}

// try reports whether an operation has succeeded.
func (w *mergeWorld) try(d *modelDrive, op meta.Op) bool {
	w.serial++
	o := w.apply(state.Item{Session: d.session.Session, Epoch: d.session.Epoch, ID: meta.OpID(w.serial), Op: op})
	if o.Err != nil && (o.Err.Kind == errs.Corrupt || o.Err.Kind == errs.Stale) {
		w.t.Fatalf("%T: %v", op, o.Err)
	}
	return o.Err == nil
}

func (w *mergeWorld) call(d *modelDrive, op meta.Op) {
	w.t.Helper()
	if !w.try(d, op) {
		w.t.Fatalf("%T %+[1]v has failed", op)
	}
}

func (w *mergeWorld) space(d *modelDrive) tree.Space {
	rec, err := state.LoadDrive(w.view(), d.id)
	w.must(err)
	return rec.Space()
}

func (w *mergeWorld) ino(d *modelDrive, p string) meta.Ino {
	attr, err := w.space(d).ResolvePath(w.view(), p)
	w.must(err)
	return attr.Ino
}

// storedFile is what the tests read of a file.
type storedFile struct {
	meta.Attr
	data string
}

// read returns the files of a drive by path.
func (w *mergeWorld) read(d *modelDrive) map[string]*storedFile {
	files, space := map[string]*storedFile{}, w.space(d)
	ask := func(op meta.Op) meta.Result {
		res, err := space.Read(w.view(), op)
		w.must(err)
		return res
	}
	var visit func(string, meta.Attr)
	visit = func(p string, a meta.Attr) {
		files[p] = &storedFile{Attr: a}
		if a.IsDir() {
			for _, e := range ask(&meta.ReadDir{Dir: a.Ino, Plus: true}).(*meta.DirResult).Entries {
				visit(path.Join(p, e.Name), e.Attr)
			}
		}
		if a.Mode&meta.ModeType != meta.ModeRegular {
			return
		}
		data := make([]byte, a.Size)
		for _, e := range ask(&meta.ReadMap{Ino: a.Ino, Len: a.Size}).(*meta.MapResult).Extents {
			copy(data[e.Off:][:e.Len], cmp.Or(string(e.Inline), w.blocks[e.Block])[e.BlockOff:])
		}
		files[p].data = string(data)
	}
	visit("/", ask(&meta.GetAttr{Ino: meta.RootIno}).(*meta.AttrResult).Attr)
	return files
}

func pathsOf(files map[string]*storedFile) []string { return slices.Sorted(maps.Keys(files)) }

func (w *mergeWorld) fork() {
	w.do(&state.InitFork{Drive: 2, Name: "F", From: meta.Version{Drive: 1}})
	w.mount("F", 2, nil)
}

func (w *mergeWorld) ReadBlock(b meta.BlockRef, off uint32, dst []byte) error {
	w.reads++
	copy(dst, w.blocks[b.ID][off:])
	return nil
}

// mkdirAll returns the inode of the directory.
func (w *mergeWorld) mkdirAll(d *modelDrive, p string) meta.Ino {
	if p != "/" {
		w.try(d, &meta.Make{Parent: w.mkdirAll(d, path.Dir(p)), Name: path.Base(p), Mode: meta.ModeDir | 0o755})
	}
	return w.ino(d, p)
}

// put writes a file in place, or creates it.
func (w *mergeWorld) put(d *modelDrive, p, data string) {
	w.call(d, &meta.Make{Parent: w.mkdirAll(d, path.Dir(p)), Name: path.Base(p), Mode: meta.ModeRegular | 0o644})
	w.call(d, &meta.SetAttr{Ino: w.ino(d, p), Set: meta.SetSize})
	b := meta.NewBlock{Epoch: 1, Len: uint32(len(data)), Acked: []chunk.ServerID{1}}
	binary.BigEndian.PutUint64(b.ID[:], uint64(len(w.blocks)+1))
	w.blocks[b.ID] = data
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
	w.do(&state.BeginMerge{Drive: d.id, ID: 1, From: from})
	m, _, err := state.MergeInto(w.view(), d.id)
	w.must(err)
	reply, err := m.StageIf(w.view(), o, w.now(), nil, func(page *state.StagePatch) error { w.do(page); return nil })
	w.must(err)
	for w.apply(state.Item{Internal: &state.AdvanceMerge{Drive: d.id, ID: 1}}).Err != nil {
	}
	w.must(w.space(d).Check(w.view(), w.problem))
	w.must(tree.CheckBlocks(w.view(), w.problem))
	w.must(state.CheckFamilies(w.view(), w.problem))
	return reply
}

// sqliteHeader starts the files of the step "db". Listings omit the header.
const sqliteHeader = "SQLite format 3\x00"

// listing has the regular files of a drive, with the text on one line and * if they are executable.
func (w *mergeWorld) listing(drive string) string {
	files := w.read(w.drives[drive])
	var list []string
	for _, p := range pathsOf(files) {
		if f := files[p]; !f.IsDir() {
			list = append(list, p[1:]+strings.Repeat("*", int(f.Mode&1))+"="+strings.NewReplacer("\n", "", sqliteHeader, "").Replace(f.data))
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
		case words[1] == "db":
			w.put(d, "/"+words[2], sqliteHeader+words[3])
		case words[1] == "line":
			w.put(d, "/"+words[2], words[3])
		case words[1] == "text":
			w.put(d, "/"+words[2], strings.Join(words[3:], " "))
		case words[1] == "save": // as an editor does
			w.play(words[0] + " put saved " + words[3] + "; " + words[0] + " mv saved " + words[2])
		case words[1] == "snapshot":
			w.do(&state.CreateSnapshot{Drive: d.id, Name: "s"})
		case words[1] == "push": // takes only the snapshot; further steps change P as a refresh would
			w.do(&state.CreateSnapshot{Drive: d.id, Name: fmt.Sprint("push-", w.index), Note: meta.PushNotePrefix + "; with deletions"})
		case words[1] == "rollback":
			w.runPatch(d, meta.Version{Drive: d.id, Snapshot: "s"}, tree.MergeOptions{})
		case words[1] == "mv":
			w.move(d, "/"+words[2], "/"+words[3])
		case words[1] == "rm":
			w.remove(d, "/"+words[2])
		case words[1] == "chmod":
			w.call(d, &meta.SetAttr{Ino: w.ino(d, "/"+words[2]), Set: meta.SetMode, Mode: 0o755})
		case words[1] == "xattr":
			w.call(d, &meta.SetXattr{Ino: w.ino(d, "/"+words[2]), Name: "user.a", Value: bytes.Repeat([]byte(words[0]), 2000)})
		case words[1] == "ln":
			w.call(d, &meta.Link{Ino: w.ino(d, "/"+words[2]), Parent: w.ino(d, path.Dir("/"+words[3])), Name: path.Base(words[3])})
		case words[1] == "mkdir":
			w.mkdirAll(d, "/"+words[2])
		case words[1] == "create":
			w.call(d, &meta.Make{Parent: meta.RootIno, Name: words[2], Mode: meta.ModeRegular | 0o644})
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
		case "whole":
			o.WholeFiles = true
		case "forward":
			o.FastForward = true
		case "markers":
			o.Markers = true
		case "gitignore":
			o.Gitignore = true
		case "programs":
			o.ExcludeGitPrograms = true
		case "X":
			o.StrategyOption = meta.MergeSide(value)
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
		w.do(&state.DropDrive{Drive: w.drives[name].id, Force: true})
		for w.do(&state.Reclaim{Budget: 500}).(*meta.BytesResult).Data[0] != 1 {
		}
		w.must(state.CheckFamilies(w.view(), w.problem))
	}
	w.must(layers.EachValue(w.view(), 'E', func(key, _ []byte) error { return fmt.Errorf("the extent %q is left", key) }))
}
