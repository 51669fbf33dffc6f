package drivemcp

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/direct"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

func history(f *fixture) {
	f.refuses(`log {}`, "keeps no history")
	f.put("/sub/f", "one\n")
	f.put("/secret", "hidden\n")
	f.ok(f.admin.Timeline(f.drive).SetKeep(f.Context(), time.Hour))
	f.want(`edit {"path":"/sub/f","oldString":"one","newString":"two"}`, "")
	f.want(`delete {"path":"/secret"}`, "")

	sub := f.with("/sub", meta.ReadWrite)
	sub.want(`log {"by":"agent/","since":"1h"}`, `"path":"/f"`)
	sub.want(`diff {"by":"agent/","patch":true}`, `-one\n+two`)
	for _, request := range []string{`log {}`, `diff {"by":"agent/","patch":true}`} {
		if got := sub.call(request); strings.Contains(got, "secret") || strings.Contains(got, `"/sub`) {
			f.Errorf("%s shows more than the subtree: %s", request, got)
		}
	}
	sub.refuses(`log {"path":"../secret"}`, `".."`)
	sub.refuses(`log {"since":"then"}`, "not a time")
	sub.refuses(`undo {"by":"agent/"}`, "all of drive")
	f.refuses(`undo {"by":"nobody"}`, "no such changes")
	for _, mode := range []meta.MountMode{meta.ReadOnly, meta.AppendOnly} {
		f.with("/", mode).refuses(`undo {"by":"agent/"}`, "permission denied")
	}
	f.want(`undo {"by":"agent/","dryRun":true}`, `"applied":false`)
	f.has("/sub/f", "two\n")
	f.want(`undo {"by":"agent/","path":"/sub"}`, `"applied":true`)
	f.has("/sub/f", "one\n")
	f.refuses(`read {"path":"/secret"}`, "does not exist")
	f.want(`log {"by":"undo/agent/"}`, `"author":"agent/"`)

	f.want(`edit {"path":"/sub/f","oldString":"one","newString":"three"}`, "")
	f.refuses(`undo {"by":"undo/agent/"}`, `["/sub/f"]`)
	f.want(`undo {"by":"undo/agent/","prefer":"theirs"}`, `"applied":true`)
	f.has("/sub/f", "two\n")

	sub.refuses(`redo {}`, "all of drive")
	f.want(`redo {}`, `"redone":"undo/undo/agent/"`)
	f.has("/sub/f", "three\n")
	f.want(`write {"path":"/report","content":"result"}`, "")
	written := result[logPage](f, `log {}`).Entries[0].ID
	f.want(`delete {"path":"/report"}`, "")
	f.want(fmt.Sprintf(`restore {"path":"/report","at":%q}`, strings.ToUpper(written)), `"applied":true`)
	f.has("/report", "result")
	f.want(fmt.Sprintf(`diff {"by":"agent/","since":%q,"until":%[1]q}`, written), `"kind":"added"`)
	f.refuses(`undo {"by":"agent/","strategyOption":"mine"}`, "not a strategy option")
}

// actors has two connections and three mounts, which all have one author.
func actors(f *fixture) {
	f.ok(f.admin.Timeline(f.drive).SetKeep(f.Context(), time.Hour))
	mount := func(author, dir, actor string) error {
		c, err := fuseclient.Open(metaclient.WithAuthor(f.Context(), author), fuseclient.Config{Link: f.link, Drive: f.drive, Dir: dir, Actor: actor, Log: quiet})
		if err != nil {
			return err
		}
		_, err = direct.New(c, meta.Cred{}).Make(f.Context(), meta.Make{Parent: meta.RootIno, Name: path.Base(dir), Mode: meta.ModeRegular})
		return errors.Join(err, c.Close(f.Context()))
	}
	f.ok(errors.Join(mount("agent/", "/mnt/a", ""), mount("agent/", "/mnt/b", ""), mount("agent/", "/mnt/c", "red"), mount("agent/:blue", "/mnt/d", "")))
	if err := mount("agent/", "/mnt/e", "user/other"); !errs.Is(err, errs.Invalid) {
		f.Errorf("a name outside the author: %v", err)
	}
	other := f.with("/", meta.ReadWrite)
	f.want(`write {"path":"/mine","content":"x"}`, "")
	other.want(`write {"path":"/other","content":"x"}`, "")
	undo := func(by, left string) {
		f.Helper()
		f.want(fmt.Sprintf(`undo {"by":%q}`, by), `"applied":true`)
		var names []string
		for e, err := range f.mount.Names(f.Context(), meta.RootIno) {
			f.ok(err)
			names = append(names, e.Name)
		}
		slices.Sort(names)
		if strings.Join(names, " ") != left {
			f.Errorf("the undo of %s leaves %q, want %q", by, names, left)
		}
	}
	page := result[logPage](f, `log {}`)
	for _, e := range page.Entries {
		if mine := e.Path == "/mine"; mine && e.Author != page.YourAuthor || (e.Actor == page.You) != mine {
			f.Errorf("%q has the entry %+v", page.You, e)
		}
	}
	undo(page.You, "a b c d other")
	first := result[logPage](f, `log {"path":"/a"}`).Entries[0]
	if first.Author != "agent/" || !strings.HasPrefix(first.Actor, "agent/:") || !strings.HasSuffix(first.Actor, "/a") {
		f.Errorf("a mount's entry is %+v", first)
	}
	undo(first.Actor, "b c d other")
	undo("agent/:red", "b d other")
	undo("agent/", "d")
}

// historyMoves has a file leave the subtree after it was changed there.
func historyMoves(f *fixture) {
	f.put("/sub/f", "one\n")
	f.ok(f.admin.Timeline(f.drive).SetKeep(f.Context(), time.Hour))
	sub := f.with("/sub", meta.ReadWrite)
	before := time.Now().UnixNano()
	sub.want(`edit {"path":"/f","oldString":"one","newString":"two"}`, "")
	f.want(`move {"from":"/sub/f","to":"/secret"}`, "")
	for _, request := range []string{`log {}`, `diff {"by":"agent/"}`, `diff {"by":"agent/sub"}`, `undo {"by":"agent/"}`, `undo {"by":"agent/sub","prefer":"theirs"}`} {
		if got := sub.call(request); strings.Contains(got, "secret") {
			f.Errorf("%s shows more than the subtree: %s", request, got)
		}
	}
	_, err := f.admin.Timeline(f.drive).Revert(f.Context(), meta.RevertCall{Selection: meta.Selection{Path: "/sub/f", Root: "/sub"}, At: before, Prefer: meta.MergeTheirs})
	f.ok(err) // as the REST API restores for a subtree
	f.has("/sub/f", "one\n")
	f.has("/secret", "two\n")
}

func historyBounds(f *fixture) {
	dir := strings.Repeat("/"+strings.Repeat("d", 250), 8)
	f.put(dir+"/first", "")
	f.ok(f.admin.Timeline(f.drive).SetKeep(f.Context(), time.Hour))
	const files = 80
	for i := range files {
		f.put(fmt.Sprint(dir, "/", i), "")
	}
	seen := map[string]bool{}
	for cursor, more := "", true; more; {
		page := result[logPage](f, `log {"cursor":%q}`, cursor)
		if len(page.Entries)*len(dir) > maxAnswer {
			f.Fatalf("an answer has %d entries", len(page.Entries))
		}
		for _, e := range page.Entries {
			seen[e.Path] = true
		}
		_, cursor, more = strings.Cut(page.Truncated, "cursor ")
	}
	if len(seen) != files {
		f.Errorf("the pages have %d of %d files", len(seen), files)
	}
}
