package history

import (
	"slices"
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
