package history

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"agentdrive/metaserver/meta"
)

func TestTaskIsBetweenItsJobAndItsMounts(t *testing.T) {
	token := &meta.TokenFacts{Labels: map[string]string{meta.LabelWorkload: "job/etl", meta.LabelBearer: "task-1", meta.LabelActor: "out"}}
	got := namesOf(nil, AuthorOf(token, meta.ClientInfo{Dir: "task-1:/work"}))
	if want := []string{"job/etl", "job/etl:task-1", "job/etl:task-1:out"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestMountIsRecordedUnderItsName(t *testing.T) {
	onHost := meta.ClientInfo{Host: "node1", Dir: "/mnt/work"}
	for _, c := range []struct {
		label, author string
		client        meta.ClientInfo
		names         string // the last is the one shown
	}{
		{meta.LabelWorkload, "sandbox/a", meta.ClientInfo{Host: "node1", Dir: "id7:/work"}, "sandbox/a sandbox/a:/work"},
		{meta.LabelAuthor, "host/node1", onHost, "host/node1 host/node1:work-SUM node1:/mnt/work host/node1:/mnt/work"},
		{meta.LabelAuthor, "user/ann", onHost, "user/ann user/ann:work-SUM user/ann:node1:/mnt/work"},
		{meta.LabelAuthor, "user/ann", meta.ClientInfo{Host: "a\x00b", Dir: "/caf\xe9"}, "user/ann user/ann:caf-SUM user/ann:ab:/caf?"},
		{meta.LabelAuthor, "user/ann", meta.ClientInfo{Host: "node1", Dir: "(mcp)"}, "user/ann"},
	} {
		author := AuthorOf(&meta.TokenFacts{Labels: map[string]string{c.label: c.author}}, c.client)
		names := namesOf(nil, author)
		got := regexp.MustCompile(`-[0-9a-f]{8}`).ReplaceAllString(strings.Join(names, " "), "-SUM")
		if got != c.names || names[len(names)-1] != FullName(author) || !slices.Contains(names, PublicName(author)) {
			t.Errorf("%s on %+v is selected by %q, want %q", c.author, c.client, got, c.names)
		}
	}
}

func TestLogHidesTheDirectoriesOfOthersHosts(t *testing.T) {
	token := &meta.TokenFacts{Labels: map[string]string{meta.LabelAuthor: "user/ann"}}
	entry := meta.TimelineEntry{Path: "/sub/f", Author: AuthorOf(token, meta.ClientInfo{Host: "laptop", Dir: "/home/ann/work"})}
	for _, c := range []struct {
		account, root string
		shown         bool
	}{{"", "", true}, {"user/ann", "/sub", true}, {"user/bob", "", false}, {"", "/sub", false}} {
		q := query{account: c.account, root: c.root}
		if e := q.visible(&record{TimelineEntry: entry}); e.Author != "user/ann" || (e.Actor == "user/ann:laptop:/home/ann/work") != c.shown || strings.Contains(e.Actor, "home") != c.shown {
			t.Errorf("account %q in %q sees %+v", c.account, c.root, e)
		}
	}
}
