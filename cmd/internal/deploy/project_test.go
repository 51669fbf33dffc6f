package deploy

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"testing/fstest"
)

func TestSeveralResources(t *testing.T) {
	const members = "[agent.a]\npath = 'helper'\nport = 1339\n[function.f]\npath = './tools'\n"
	for root, want := range map[string]string{
		"type = 'agent'\nname = 'main'\n" + members:                                 "function search [{A root true} {B own true}]; agent helper [{A root true}]; agent main [",
		"skipRoot = true\n" + members:                                               "agent helper [{A root true}]; <nil>",
		"type = 'agent'\nname = 'helper'\n" + members:                               "both agent helper",
		members + "policies = ['eu']":                                               "move it to tools/blaxel.toml",
		"skipRoot = true\n[job.j]\npath = 'helper'\n[job.k]\npath = 'helper/inner'": "job inner [{A root true} {B own true}]",
		"skipRoot = true":                                                           "nothing to deploy",
		"[job.j]":                                                                   "job.j: needs the relative path",
		"[job.j]\npath = 'none'":                                                    "job.j: in none",
		"[job.j]\npath = 'tools'":                                                   `must be "job"`,
	} {
		dir := t.TempDir()
		files := fstest.MapFS{
			"blaxel.toml": {Data: []byte(root)}, ".env": {Data: []byte("A=root")}, "helper/blaxel.toml": {},
			"tools/blaxel.toml": {Data: []byte("type = 'function'\nname = 'search'")}, "tools/.env": {Data: []byte("A=own\nB=own")},
		}
		if strings.Contains(root, "helper/inner") {
			files["helper/inner/blaxel.toml"], files["helper/inner/.env"] = files["helper/blaxel.toml"], files["tools/.env"]
		}
		if err := os.CopyFS(dir, files); err != nil {
			t.Fatal(err)
		}
		all, err := Load(Options{Dir: dir, Note: func(line string) { t.Error(line) }})
		got := ""
		for _, p := range all {
			got += fmt.Sprintf("%s %s %v; ", p.Type, p.Name, p.vars)
			if archive, err := io.ReadAll(zipSource(p.source, p.envFile, p.note, p.ignored...)); err != nil || bytes.Contains(archive, []byte(".env")) {
				t.Errorf("the source of %s has secrets: %v", p.Name, err)
			}
		}
		if got += fmt.Sprint(err); !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", root, got, want)
		}
	}
}

func TestOrdinaryKeys(t *testing.T) {
	dir := t.TempDir()
	const text = "type = 'agent'\nimage = 'i'\ndescription = 'd'\nentrypoint.prod = 'x'\n[runtime]\ntimeout = '10m'\ntransport = 'stdio'"
	if err := os.CopyFS(dir, fstest.MapFS{"blaxel.toml": {Data: []byte(text)}}); err != nil {
		t.Fatal(err)
	}
	var ignored []string
	all, err := Load(Options{Dir: dir, Note: func(line string) { ignored = append(ignored, strings.Split(line, ": ")[2]) }})
	if err != nil {
		t.Fatal(err)
	}
	if r := all[0].Server.Runtime; r.Timeout != 600 || r.Transport != "" || fmt.Sprint(ignored) != "[description runtime.transport entrypoint.prod]" {
		t.Errorf("got %+v, and warnings for %q", r, ignored)
	}
	if len(all[0].Warnings) != len(ignored) {
		t.Errorf("the JSON form has the warnings %q", all[0].Warnings)
	}
}
