package state

import (
	"path"
	"strings"
	"testing"

	"agentdrive/metaserver/meta"
)

// run executes "mkdir P", "create P", "ln P Q", "mv P Q", "rm P" or "write P TEXT" on a drive, but not on its model.
func (h *history) run(d *modelDrive, command []string) {
	p, q := "/"+command[1], "/"+command[len(command)-1]
	dir, name := h.ino(d, path.Dir(q)), path.Base(q)
	var op meta.Op
	switch command[0] {
	case "mkdir":
		op = &meta.Make{Parent: dir, Name: name, Mode: meta.ModeDir}
	case "create":
		op = &meta.Make{Parent: dir, Name: name, Mode: meta.ModeRegular}
	case "ln":
		op = &meta.Link{Ino: h.ino(d, p), Parent: dir, Name: name}
	case "mv":
		op = &meta.Rename{OldParent: h.ino(d, path.Dir(p)), OldName: path.Base(p), NewParent: dir, NewName: name}
	case "rm":
		op = &meta.Unlink{Parent: dir, Name: name}
	case "write":
		op = inline(h.ino(d, p), 0, name)
	}
	if o := h.outcome(d, op); o.Err != nil {
		h.t.Fatalf("%q: %v", command, o.Err)
	}
}

// Each case starts with a directory d and a file x with the text 0, which the parent P either
// had before the fork F, or got by a merge.
func TestMergeKeepsHardLinks(t *testing.T) {
	for _, c := range []struct {
		steps  string
		prefer meta.MergeSide // if there is a conflict
		want   string         // all names of each file, and its text
	}{
		{"F ln x d/y; merge; F mv d e", "", "/e/y,/x=0"},
		{"F ln x d/y; merge; F mv d e; P rm d/y", "", "/e/y,/x=0"},
		{"P ln x y; F write x 1", "", "/x,/y=1"},
		{"F ln x y; P write x 1", "", "/x,/y=1"},
		{"F ln x y; P ln x z", "", "/x,/y,/z=0"},
		{"F mv x y; P ln x z", "", "/y,/z=0"},
		{"P ln x y; F create n; F write n 1; F mv n x", "", "/x=1 /y=0"},
		{"P mv x p; F mv x f; merge; F ln f g", "", "/f,/g=0 /p=0"},
		{"P mv x p; F mv x f; merge; F write f 1", "", "/f=1 /p=0"},
		{"P create n; F create n; F ln n m", "", "/m,/n="},
		{"P ln x y; P write x 1; F ln x z; F write x 2", meta.MergeOurs, "/x,/y,/z=1"},
		{"P ln x y; P write x 1; F ln x z; F write x 2", meta.MergeTheirs, "/x,/y,/z=2"},
	} {
		for _, start := range []string{"P mkdir d; P create x; P write x 0; fork; ", "fork; F mkdir d; F create x; F write x 0; merge; "} {
			t.Run(start+c.steps, func(t *testing.T) {
				h := newHistory(t, 0, map[string]int{})
				drives := map[string]*modelDrive{"P": h.drives[0]}
				var reply *meta.MergeReply
				for step := range strings.SplitSeq(start+c.steps+"; merge", "; ") {
					switch words := strings.Fields(step); step {
					case "fork":
						h.do(&InitFork{Drive: 2, Name: "f", From: meta.Version{Drive: 1}})
						drives["F"] = h.add(&modelDrive{id: 2, files: drives["P"].files})
					case "merge":
						for reply = nil; reply == nil; {
							reply = h.runMerge(drives["P"], meta.Version{Drive: 2}, c.prefer)
						}
					default:
						h.run(drives[words[0]], words[1:])
					}
				}
				if (reply.ConflictCount > 0) != (c.prefer != "") {
					t.Errorf("conflicts: %+v", reply.Conflicts)
				}
				files, _ := h.read(h.space(drives["P"]))
				for want := range strings.FieldsSeq(c.want) {
					f := files[want[:strings.IndexAny(want, ",=")]]
					if got := strings.Join(files.namesOf(f), ",") + "=" + f.data; got != want {
						t.Errorf("got %s, want %s", got, want)
					}
				}
				h.must(h.space(drives["P"]).Check(h.view(), h.problem))
			})
		}
	}
}
