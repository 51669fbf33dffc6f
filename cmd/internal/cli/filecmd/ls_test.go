package filecmd

import (
	"testing"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/metaserver/meta"
)

func TestOnlyInvalidNamesAreEscaped(t *testing.T) {
	for name, want := range map[string]string{"ä b": "", "\xff\xfe b": "%FF%FE%20b"} {
		f, err := describeFile(t.Context(), new(pathfs.Tree), name, meta.Attr{Mode: meta.ModeRegular})
		if err != nil || f.EscapedName != want {
			t.Errorf("%q: escaped as %q, want %q; %v", name, f.EscapedName, want, err)
		}
	}
}
