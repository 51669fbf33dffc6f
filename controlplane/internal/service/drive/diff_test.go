package drive

import (
	"context"
	"path"

	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/identity"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/direct"
	"agentdrive/metaserver/meta"
)

// makeFiles creates empty files with their directories.
func (f family) makeFiles(cfg fuseclient.Config, names ...string) {
	client, err := fuseclient.Open(f.Context(), cfg)
	f.must(err)
	files := direct.New(client, meta.Cred{})
	for _, name := range names {
		dir, err := files.MkdirAll(f.Context(), path.Dir(name), 0o755)
		f.must(err)
		_, err = files.Make(f.Context(), meta.Make{Parent: dir.Ino, Name: path.Base(name), Mode: meta.ModeRegular | 0o755})
		f.must(err)
	}
	f.must(client.Close(context.Background()))
}

func (f family) gitHooks(cfg fuseclient.Config) {
	f.createRuled("hooked")
	f.ok(`POST /hooked/fork {"targetName":"hooked-try"}`, "")
	cfg.Drive = "hooked-try"
	f.makeFiles(cfg, "/.git/hooks/a", "/sub/.git/hooks/b")
	const both = `["/.git/hooks/a","/sub/.git/hooks/b"]`
	for _, filter := range []string{"", "fold=true", "exclude=.git&gitignore=true", "path=/sub"} {
		f.ok("GET /hooked-try/diff?"+filter, `"gitPrograms":`+both)
	}
	subtree := apitest.As{Kind: identity.Workload, Role: identity.RoleWorkload, ID: "subtree", Name: "subtree", Workspace: "w"}
	f.ask(subtree, "GET /hooked-try/diff?path=/sub&exclude=.git", 200, `"gitPrograms":["/sub/.git/hooks/b"]`)
	f.ok("GET /hooked-try/diff.patch?exclude=.git", `"/.git/hooks/a", "/sub/.git/hooks/b"`)
	f.ok(`POST /hooked-try/merge {"excludeGitPrograms":true}`, `"leftOutGitPrograms":`+both)
	f.ok(`POST /hooked-try/merge {}`, `"gitPrograms":`+both)
}
