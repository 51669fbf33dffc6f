package gitmerge

import "testing"

func TestProgramSettings(t *testing.T) {
	const harmless = "# a\r\n[Core]\r\n\tBare\r\n[remote \"a.b\"]\n\turl = git@example.org:r\n\tpushurl = ssh://example.org/r\n[user]\n\tname = N\n"
	if got := ProgramSettings(harmless); got != nil {
		t.Errorf("%q", got)
	}
	for _, config := range []string{
		"[core]\nhooksPath=x", "[core]\nsshCommand=x", "[alias]\nname=!x", "[filter \"a\"]\nclean=x", "[diff \"a\"]\ntextconv=x", "[merge \"a\"]\ndriver=x",
		"[credential]\nhelper=x", "[includeIf \"gitdir:/\"]\npath=x", "[submodule \"a\"]\nupdate=!x", "[remote \"a\"]\nuploadpack=x", "[future]\nkey=x",
		"[remote \"a\"]\nurl=ext::x", "[remote \"a\"]\nurl=helper://x", "[remote \"a\"]\nurl=ext:\":\"x",
		"[core] pager=x", "[user][alias]\nname=!x", "[user]\r[alias]\nname=!x", "[core]\nbare=\\\n[user]\nname=x",
	} {
		if ProgramSettings(harmless+config) == nil {
			t.Errorf("%q counts as harmless", config)
		}
	}
}
