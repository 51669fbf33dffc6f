package drivemcp

import (
	"fmt"
	"strconv"
	"strings"
	"sync"

	"agentdrive/fuseclient/direct"
	"agentdrive/metaserver/meta"
)

func ranges(f *fixture) {
	f.put("/a", "one\ntwo\nthree")
	f.put("/empty", "")
	f.want(`read {"path":"a"}`, `"content":"one\ntwo\nthree"`)
	f.want(`read {"path":"/a","startLine":2,"lineCount":1}`, `"content":"two\n","nextOffset":8`)
	f.want(`read {"path":"/a","startLine":3,"lineCount":9}`, `"content":"three","size"`)
	f.want(`read {"path":"/a","offset":5,"length":2}`, `"content":"wo"`)
	f.want(`read {"path":"/a","offset":13}`, `"content":""`)
	f.want(`read {"path":"/empty","startLine":1}`, `"content":""`)
	f.refuses(`read {"path":"/empty","startLine":2}`, "has 0 lines")
	f.refuses(`read {"path":"/a","startLine":4}`, "has 3 lines")
	f.refuses(`read {"path":"/a","offset":14}`, "has 13 bytes")
	f.refuses(`read {"path":"/a","offset":1,"startLine":1}`, "not both")
	f.refuses(`read {"path":"/a","offset":-1}`, "offset")
	f.refuses(`read {"path":"/a","lines":1}`, "lines")
	f.refuses(`read {"path":"/"}`, "directory")
	f.refuses(`read {"path":"/b"}`, `"/b" does not exist`)
}

func encodings(f *fixture) {
	f.put("/dos", "\ufeffone\r\ntwo\r\nthree\r\n")
	f.want(`read {"path":"/dos","lineCount":1}`, "\"\ufeffone\\r\\n\"")
	f.want(`grep {"pattern":"^one$"}`, `"line":1,"path":"/dos","text":"one"`)
	f.want(`edit {"path":"/dos","oldString":"one\ntwo","newString":"1\n2"}`, `"replacements":1`)
	f.want(`edit {"path":"/dos","oldString":"2\r\n","newString":"2\r\n2.5\n"}`, "")
	f.has("/dos", "\ufeff1\r\n2\r\n2.5\r\nthree\r\n")
	f.put("/mixed", "aaa\r\nb\nb")
	f.refuses(`edit {"path":"/mixed","oldString":"aa","newString":"c"}`, "occurs 2 times")
	f.refuses(`edit {"path":"/mixed","oldString":"x","newString":"c"}`, "does not occur")
	f.refuses(`edit {"path":"/mixed","oldString":"","newString":"c"}`, "empty")
	f.want(`edit {"path":"/mixed","oldString":"b","newString":"c\n","replaceAll":true}`, `"replacements":2`)
	f.has("/mixed", "aaa\r\nc\n\nc\n")

	f.want(`write {"path":"/bin","content":"YQD/","base64":true}`, `"size":3`)
	f.has("/bin", "a\x00\xff")
	f.want(`read {"path":"/bin","base64":true}`, `"YQD/"`)
	f.refuses(`read {"path":"/bin"}`, "base64")
	f.refuses(`edit {"path":"/bin","oldString":"a","newString":"b"}`, "not text")
	f.refuses(`write {"path":"/bad","content":"!","base64":true}`, "not base64")
	f.want(`grep {"pattern":"a","path":"/bin"}`, `"matches":[],"skipped":["/bin"]`)
}

func hugeFiles(f *fixture) {
	line := strings.Repeat("€", 50_000)
	f.put("/line", line)
	var got string
	for offset, more := uint64(0), true; more; {
		r := result[readResult](f, `read {"path":"/line","offset":%d}`, offset)
		if more = r.NextOffset > 0; len(r.Content) > maxAnswer || more != (r.Truncated != "") {
			f.Fatalf("%d bytes, truncated %q", len(r.Content), r.Truncated)
		}
		got, offset = got+r.Content, r.NextOffset
	}
	if got != line {
		f.Errorf("the parts have %d bytes of %d", len(got), len(line))
	}
	f.want(`grep {"pattern":"€$","path":"/line"}`, `"cut":true`)

	f.put("/notebook", strings.Repeat("0", 2<<20)+"plot\ndef train\n"+strings.Repeat("0", maxLine+1)+"\ndef test")
	f.want(`grep {"pattern":"plot","path":"/notebook"}`, `"line":1,`)
	f.want(`grep {"pattern":"^def","path":"/notebook"}`, `"text":"def train"},{"line":4,"path":"/notebook","text":"def test"}],"skipped":["/notebook"]`)

	f.put("/log", strings.Repeat(strings.Repeat("x", 999)+"\n", 9000)+"last\n")
	f.want(`read {"path":"/log"}`, "continue with offset 65000")
	f.want(`read {"path":"/log","startLine":9001}`, `"content":"last\n"`)
	f.want(`grep {"pattern":"last","glob":"log"}`, `"line":9001`)
	f.refuses(`edit {"path":"/log","oldString":"last","newString":""}`, "larger than 8 MiB")
	f.refuses(`edit {"path":"/line","oldString":"€","newString":"`+line[:300]+`","replaceAll":true}`, "larger than 8 MiB")

	f.ok(f.put("/sparse", "").Write(f.Context(), []byte("end"), 1<<40))
	f.want(`read {"path":"/sparse","offset":1099511627776}`, `"content":"end"`)
	f.want(`grep {"pattern":"end","path":"/sparse"}`, `"skippedCount":1`)
}

func staleVersions(f *fixture) {
	file := f.put("/a", "one")
	old := result[readResult](f, `read {"path":"/a"}`).Version
	f.ok(file.Write(f.Context(), []byte("t"), 2)) // the same size, and still buffered
	for _, request := range []string{`edit {"oldString":"o","newString":"x",`, `write {"content":"x",`, `delete {`} {
		f.refuses(request+`"path":"/a","version":"`+old+`"}`, "has changed")
	}
	f.refuses(`write {"path":"/a","content":"x"}`, "already exists")
	f.refuses(`write {"path":"/new/a","content":"x","version":"1"}`, "does not exist")
	f.has("/a", "ont")
	version := result[readResult](f, `read {"path":"/a"}`).Version
	version = result[written](f, `edit {"path":"/a","oldString":"ont","newString":"two","version":%q}`, version).Version
	version = result[written](f, `write {"path":"/a","content":"three","version":%q}`, version).Version
	f.has("/a", "three")
	f.want(`delete {"path":"/a","version":"`+version+`"}`, "")
	version = result[written](f, `write {"path":"/a","content":""}`).Version
	f.want(`read {"path":"/a"}`, version)
	f.want(`write {"path":"/a","content":"any","overwrite":true}`, "")
	f.want(`list {}`, `{"entries":[{"name":"a","size":3,"type":"file"}]}`)
}

func concurrentEditors(f *fixture) {
	const editors, rounds = 4, 5
	f.put("/counter", "0")
	f.put("/log", "end")
	var all sync.WaitGroup
	for range editors {
		all.Go(func() {
			for done := 0; done < rounds; {
				r := result[readResult](f, `read {"path":"/counter"}`)
				n, _ := strconv.Atoi(r.Content)
				got := f.call(fmt.Sprintf(`edit {"path":"/counter","oldString":"%d","newString":"%d","version":%q}`, n, n+1, r.Version))
				if got[0] == '{' {
					done++
					f.want(`edit {"path":"/log","oldString":"end","newString":"x end"}`, "")
				} else if !strings.Contains(got, "has changed") {
					f.Error(got)
					return
				}
			}
		})
	}
	all.Wait()
	f.has("/counter", fmt.Sprint(editors*rounds))
	f.has("/log", strings.Repeat("x ", editors*rounds)+"end")
	if l := result[listing](f, `list {}`); len(l.Entries) != 2 {
		f.Errorf("temporary files remain: %v", l)
	}
}

func attributes(f *fixture) {
	f.ok(f.mount.Do(f.Context(), &meta.SetXattr{Ino: f.put("/d/run", "a").Ino(), Name: "user.note", Value: []byte("kept")}))
	f.want(`edit {"path":"/d/run","oldString":"a","newString":"b"}`, "")
	f.want(`write {"path":"/d/e/f/new","content":"b"}`, "")
	for name, mode := range map[string]uint32{"/d/run": 0o750, "/d/e/f": dirMode, "/d/e/f/new": fileMode} {
		if a := f.stat(name); a.UID != 1000 || a.GID != 1000 || a.Mode&meta.ModePerm != mode {
			f.Errorf("%s: %d:%d %o", name, a.UID, a.GID, a.Mode)
		}
	}
	note, err := direct.Call[*meta.BytesResult](f.Context(), f.mount, &meta.GetXattr{Ino: f.stat("/d/run").Ino, Name: "user.note"})
	if err != nil || string(note.Data) != "kept" {
		f.Errorf("the attribute: %v, %v", note, err)
	}
}

func privateDirectories(f *fixture) {
	for home, want := range map[uint32][2]uint32{0o700: {0o700, 0o600}, 0o750: {0o770, 0o660}, 0o755: {0o777, 0o666}} {
		name := fmt.Sprintf("/home%o", home)
		_, err := f.mount.MkdirAll(f.Context(), name, home)
		f.ok(err)
		f.want(fmt.Sprintf(`write {"path":"%s/.ssh/config","content":"User git"}`, name), "")
		for i, p := range []string{"/.ssh", "/.ssh/config"} {
			if a, err := f.mount.Resolve(f.Context(), name+p); err != nil || a.Mode&0o777 != want[i] {
				f.Errorf("%s has mode %o, want %o: %v", name+p, a.Mode, want[i], err)
			}
		}
	}
}

func lockedFile(f *fixture) {
	lock := meta.FileLock{Ino: f.put("/a", "a").Ino(), Owner: 1, Flock: true, End: meta.LockEOF, Kind: meta.LockExcl}
	f.ok(f.mount.Do(f.Context(), &meta.SetLock{Lock: lock}))
	f.refuses(`edit {"path":"/a","oldString":"a","newString":"b"}`, "has locked the file")
	f.want(`find {}`, `["/a"]`)
	f.has("/a", "a")
}

func names(f *fixture) {
	f.put("/d/a", "a")
	f.put("/d/b", "b")
	f.refuses(`move {"from":"/d/a","to":"/d/b"}`, "already exists")
	f.refuses(`move {"from":"/d","to":"/d/e/f"}`, "into itself")
	f.refuses(`move {"from":"/d/a","to":"/e/"}`, "whole new path")
	f.refuses(`move {"from":"/x","to":"/y/z"}`, `"/x" does not exist`)
	f.refuses(`write {"path":"/d/a/b/c","content":""}`, "through a file")
	f.refuses(`write {"path":"/d","content":"","overwrite":true}`, "directory")
	f.want(`move {"from":"/d/a","to":"/d/b","overwrite":true}`, "")
	f.want(`move {"from":"/d","to":"/e/f"}`, "")
	f.has("/e/f/b", "a")
	f.want(`find {}`, `["/e/","/e/f/","/e/f/b"]`)
	f.refuses(`delete {"path":"/e"}`, "set recursive")
	f.refuses(`delete {"path":"","recursive":true}`, "below /")
	f.want(`delete {"path":"/e","recursive":true}`, "")
	f.refuses(`delete {"path":"/e"}`, "does not exist")
	f.want(`list {}`, `"entries":[]`)
}

func searches(f *fixture) {
	for _, name := range []string{"/src/a.go", "/src/x/b.go", "/src/c.txt", "/.git/d.go"} {
		f.put(name, "first\nNeedle\n")
	}
	f.want(`find {"glob":"*.go"}`, `["/src/a.go","/src/x/b.go"]`)
	f.want(`find {"glob":"*.go","excludeDirs":["src"]}`, `["/.git/d.go"]`)
	f.want(`find {"glob":"d.go","excludeDirs":[]}`, `["/.git/d.go"]`)
	f.want(`find {"path":"src","glob":"x/**/*.go"}`, `["/src/x/b.go"]`)
	f.want(`grep {"pattern":"needle"}`, `"matches":[]`)
	f.want(`grep {"pattern":"needle","ignoreCase":true,"glob":"*.txt"}`, `[{"line":2,"path":"/src/c.txt","text":"Needle"}]`)
	f.refuses(`grep {"pattern":"("}`, "missing closing )")
	f.refuses(`grep {"pattern":"first\\s*\\nNeedle"}`, "line break")
	f.want(`grep {"pattern":"first[^\\n]*\\n?"}`, `"line":1`)
	f.refuses(`find {"glob":"["}`, "not a glob")
	f.refuses(`find {"path":"/none"}`, "does not exist")
}

func bounds(f *fixture) {
	const files = 2*maxEntries + 100
	f.want(`snapshot {"name":"empty"}`, "")
	for i := range files {
		f.make(fmt.Sprintf("/d/%020d", i), meta.Make{Mode: meta.ModeRegular})
	}
	seen := 0
	for after, more := "", true; more; {
		page := result[listing](f, `list {"path":"/d","after":%q}`, after)
		for _, e := range page.Entries {
			after = e.Name
			if e.Name != fmt.Sprintf("%020d", seen) {
				f.Fatalf("entry %d is %s", seen, e.Name)
			}
			seen++
		}
		more = page.Truncated != ""
	}
	if seen != files {
		f.Errorf("listed %d of %d", seen, files)
	}
	f.put("/lines", strings.Repeat("match\n", 5000))
	for _, request := range []string{`find {}`, `grep {"pattern":"match","path":"/lines"}`, `diff {"snapshot":"empty"}`} {
		if got := f.call(request); len(got) > maxAnswer+1024 || !strings.Contains(got, `"truncated":"there are more`) {
			f.Errorf("%s: %d bytes, %.200s", request, len(got), got)
		}
	}
}

func subtree(f *fixture) {
	f.put("/secret/key", "secret")
	f.put("/secret/moved", "moved")
	f.put("/sub/a", "a")
	f.put("/subway", "")
	for name, target := range map[string]string{"up": "../secret", "absolute": "/secret", "file": "../secret/key"} {
		f.make("/sub/"+name, meta.Make{Mode: meta.ModeSymlink | 0o777, Target: target})
	}
	f.want(`snapshot {"name":"s"}`, "")
	f.want(`fork {"name":"subtree-try"}`, "")
	f.want(`write {"path":"/secret/key","content":"secret!","overwrite":true}`, "")
	f.want(`write {"path":"/subway","content":"secret","overwrite":true}`, "")
	f.want(`move {"from":"/secret/moved","to":"/sub/in"}`, "")
	f.want(`move {"from":"/sub/a","to":"/secret/out"}`, "")

	sub := f.with("/sub", meta.ReadWrite)
	for _, name := range []string{"../secret/key", "/up/../../secret/key", "up/key", "absolute/key", "file"} {
		for _, request := range []string{
			`read {"path":%q}`, `read {"path":%q,"fork":"subtree-try"}`, `list {"path":%q}`, `grep {"path":%q,"pattern":""}`, `find {"path":%q}`,
			`write {"path":%q,"content":"x","overwrite":true}`, `edit {"path":%q,"oldString":"secret","newString":"x"}`,
		} {
			sub.refuses(fmt.Sprintf(request, name), "")
		}
		if name != "file" {
			for _, request := range []string{`delete {"path":%q}`, `move {"from":%q,"to":"b"}`, `move {"from":"in","to":%q,"overwrite":true}`} {
				sub.refuses(fmt.Sprintf(request, name), "")
			}
		}
		if got := sub.call(fmt.Sprintf(`diff {"snapshot":"s","patch":true,"path":%q}`, name)); strings.Contains(got, `"kind"`) {
			f.Errorf("diff of %s: %s", name, got)
		}
	}
	sub.refuses(`read {"path":"/secret/key"}`, "does not exist")
	sub.want(`grep {"pattern":"secret"}`, `{"matches":[]}`)
	sub.want(`diff {"snapshot":"s"}`, `{"changes":[{"kind":"removed","path":"/a","type":"file"},{"kind":"added","path":"/in","type":"file"}]}`)
	sub.want(`diff {"snapshot":"s","exclude":["/a"],"gitignore":true}`, `{"changes":[{"kind":"added","path":"/in","type":"file"}]}`)
	sub.want(`read {"path":"/a","fork":"subtree-try"}`, `"content":"a"`)
	for _, request := range []string{`snapshot {"name":"t"}`, `fork {"name":"t"}`, `merge {"fork":"subtree-try","dryRun":true}`} {
		sub.refuses(request, "needs write access to all")
	}
	sub.want(`delete {"path":"up","recursive":true}`, "")
	f.has("/secret/key", "secret!")
}

func modes(f *fixture) {
	f.put("/a", "a")
	for _, mode := range []meta.MountMode{meta.ReadOnly, meta.AppendOnly} {
		limited := f.with("/", mode)
		limited.want(`read {"path":"/a"}`, `"content":"a"`)
		for _, request := range []string{
			`edit {"path":"/a","oldString":"a","newString":"b"}`, `delete {"path":"/a"}`, `move {"from":"/a","to":"/b"}`,
			`write {"path":"/a","content":"b","overwrite":true}`, `snapshot {"name":"s"}`, `fork {"name":"s"}`, `merge {"fork":"s"}`,
		} {
			limited.refuses(request, "permission denied")
		}
	}
	f.with("/", meta.ReadOnly).refuses(`write {"path":"/d/new","content":"b"}`, "permission denied")
	f.with("/", meta.AppendOnly).want(`write {"path":"/d/new","content":"b"}`, "")
	f.has("/a", "a")
	f.has("/d/new", "b")
}

func gitHooks(f *fixture) {
	f.put("/app/src/a", "a")
	f.want(`fork {"name":"hooks-try"}`, "")
	f.want(`write {"fork":"hooks-try","path":"/app/.git/hooks/pre-commit","content":"x"}`, "")
	const named = `can make git run a program, as a hook does: \"/app/.git/hooks/pre-commit\"`
	for _, filter := range []string{``, `,"exclude":[".git"]`, `,"path":"/app/src"`} {
		f.want(`diff {"fork":"hooks-try"`+filter+`}`, named)
	}
	f.with("/app", meta.ReadOnly).want(`diff {"fork":"hooks-try","path":"/src"}`, `\"/.git/hooks/pre-commit\"`)
	if got := f.with("/app/src", meta.ReadOnly).call(`diff {"fork":"hooks-try"}`); got != `{"changes":[]}` {
		f.Errorf("the diff of a subtree without the hook: %s", got)
	}
	f.want(`merge {"fork":"hooks-try","excludeGitPrograms":true}`, "leaves out changes that "+named)
	f.refuses(`read {"path":"/app/.git/hooks/pre-commit"}`, "does not exist")
	f.want(`merge {"fork":"hooks-try","gitignore":true}`, "includes changes that "+named)
}

func forks(f *fixture) {
	f.put("/a", "one\n")
	f.want(`snapshot {"name":"s"}`, "")
	f.want(`fork {"name":"forks-try","snapshot":"s"}`, "")
	f.want(`edit {"fork":"forks-try","path":"/a","oldString":"one","newString":"two"}`, "")
	f.want(`write {"fork":"forks-try","path":"/b","content":"AA==","base64":true}`, "")
	f.has("/a", "one\n")
	f.want(`diff {"fork":"forks-try","patch":true}`, `-one\n+two\n","path":"/a","type":"file"},{"kind":"added","omitted":"binary"`)
	f.want(`edit {"path":"/a","oldString":"one","newString":"three"}`, "")
	f.want(`diff {"snapshot":"s","patch":true}`, `-one\n+three\n`)
	f.refuses(`merge {"fork":"forks-try"}`, `among them ["/a"]`)
	f.refuses(`merge {"fork":"forks-try","prefer":"mine"}`, "ours or theirs")
	f.want(`merge {"fork":"forks-try","prefer":"theirs","dryRun":true}`, `"applied":false`)
	f.has("/a", "three\n")
	f.want(`merge {"fork":"forks-try","prefer":"theirs"}`, `"applied":true`)
	f.has("/a", "two\n")
	f.want(`edit {"path":"/a","oldString":"two","newString":"four"}`, "")
	f.want(`edit {"fork":"forks-try","path":"/a","oldString":"two","newString":"five"}`, "")
	f.want(`merge {"fork":"forks-try","exclude":["a"],"dryRun":true}`, `"leftOut":1`)
	f.want(`merge {"fork":"forks-try","update":true,"markers":true}`, `"conflicts":["/a"]`)
	f.want(`read {"fork":"forks-try","path":"/a"}`, "=======")
	f.want(`write {"fork":"forks-try","path":"/a","content":"two\n","overwrite":true}`, "")
	f.want(`merge {"fork":"forks-try"}`, `"applied":true`)
	f.has("/a", "two\n")

	f.ok(f.admin.Leader(f.Context(), 0, meta.CallCreate, &meta.DriveCall{Name: "unrelated"}, new(meta.DriveInfo)))
	_, err := f.admin.Fork(f.Context(), "unrelated", "unrelated-try")
	f.ok(err)
	for _, tool := range []string{"list", "diff", "merge"} {
		f.refuses(tool+` {"fork":"unrelated"}`, "not a fork of forks")
		f.refuses(tool+` {"fork":"unrelated-try"}`, "not a fork of forks")
	}
	f.refuses(`diff {}`, "give a fork")
	f.refuses(`diff {"snapshot":"none"}`, "none")
	f.refuses(`snapshot {"name":"s"}`, "already has")
	f.refuses(`fork {"name":"Bad Name"}`, "name")
}
