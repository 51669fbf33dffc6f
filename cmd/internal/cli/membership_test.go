package cli

import (
	"strings"
	"testing"

	"agentdrive/cmd/internal/admin"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func TestParseServerRef(t *testing.T) {
	for _, c := range []struct {
		name string
		only meta.Role
		want string // empty: refused
	}{
		{"chunkserver-2", "", "chunkserver-2"},
		{" MetaServer 12", "", "metaserver-12"},
		{"chunk2", "", "chunkserver-2"},
		{"2", meta.ChunkServer, "chunkserver-2"},
		{"2", "", ""},
		{"metaserver-2", meta.ChunkServer, ""},
		{"chunkserver-0", "", ""},
		{"chunkserver-4294967297", "", ""},
		{"10.0.0.1:7002", "", ""},
	} {
		ref, err := parseServerRef(c.name, c.only)
		if c.want == "" && !errs.Is(err, errs.Usage) || c.want != "" && (err != nil || ref.String() != c.want) {
			t.Errorf("%q: %v, %v; want %q", c.name, ref, err, c.want)
		}
	}
}

func TestStatusShowsRebalancing(t *testing.T) {
	var out strings.Builder
	st := admin.Status{Healthy: true, Rebalance: admin.Rebalance{Blocks: 3, Bytes: 2048, SecondsLeft: 90}}
	if err := (&App{Stdout: &out}).printStatus(&st); err != nil {
		t.Fatal(err)
	}
	if want := "rebalancing: 3 blocks (2.0 KiB) left to move, about 1m30s\n"; !strings.Contains(out.String(), want) {
		t.Errorf("status lacks %q:\n%s", want, &out)
	}
}
