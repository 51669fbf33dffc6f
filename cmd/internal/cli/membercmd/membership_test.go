//go:build linux

package membercmd

import (
	"testing"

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
