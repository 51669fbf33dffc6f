package drive

import (
	"encoding/json"
	"strings"
	"testing"

	"agentdrive/metaserver/meta"
)

func TestMergeResultHasReasonsAndKeptRefs(t *testing.T) {
	body, err := json.Marshal(renderMerge("d", meta.MergeReply{
		Conflicts: []meta.Conflict{{Path: []byte("/app.db"), Reason: "it is a database"}},
		KeptRefs:  []meta.KeptRef{{Repository: []byte("/.git"), Ref: "refs/heads/main", As: "refs/heads/from-f/main"}},
	}))
	for _, want := range []string{`"reason":"it is a database"`, `"keptRefs":[{"repository":"/.git","ref":"refs/heads/main","as":"refs/heads/from-f/main"}]`} {
		if err != nil || !strings.Contains(string(body), want) {
			t.Errorf("%s, %v; want %s", body, err, want)
		}
	}
}
