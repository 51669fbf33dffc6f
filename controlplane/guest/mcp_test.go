package guest

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/modelcontextprotocol/go-sdk/mcp"
)

// toolStep is a call and a part of its result; "error: " precedes that of a failure.
type toolStep struct{ tool, args, want string }

func (s *sandbox) callTools(steps []toolStep) {
	s.t.Helper()
	session, err := mcp.NewClient(&mcp.Implementation{Name: "test"}, nil).Connect(s.t.Context(), &mcp.StreamableClientTransport{Endpoint: s.url + "/mcp"}, nil)
	if err != nil {
		s.t.Fatal(err)
	}
	defer session.Close()
	for _, st := range steps {
		res, err := session.CallTool(s.t.Context(), &mcp.CallToolParams{Name: st.tool, Arguments: json.RawMessage(st.args)})
		if err != nil {
			s.t.Fatalf("%s %s: %v", st.tool, st.args, err)
		}
		want, fails := strings.CutPrefix(strings.ReplaceAll(st.want, "{D}", s.dir), "error: ")
		if got := res.Content[0].(*mcp.TextContent).Text; res.IsError != fails || !strings.Contains(got, want) {
			s.t.Errorf("%s %s\n got %s\nwant %s", st.tool, st.args, got, st.want)
		}
	}
}

func TestMCPTools(t *testing.T) {
	s := newSandbox(t)
	s.file("binary", "\xff")
	s.file("large", strings.Repeat("\n", maxToolFile+1))
	s.file("src/skip.txt", "two")
	s.callTools([]toolStep{
		{"processExecute", `{"command": "echo $A; exit 3", "name": "p", "env": {"A": "hi"}, "waitForCompletion": true}`, `"exitCode":3`},
		{"processGetLogs", `{"identifier": "p"}`, `"hi\n"`},
		{"processExecute", `{"command": "sleep 600", "name": "a"}`, `"running"`},
		{"processExecute", `{"command": "sleep 600", "name": "b"}`, `"running"`},
		{"processStop", `{"identifier": "a"}`, `"stopped"`},
		{"processKill", `{"identifier": "b"}`, `"killed"`},
		{"processesList", `{}`, `"name":"b"`},
		{"processGet", `{"identifier": "typo"}`, "error: no process"},
		{"processExecute", `{"comand": "ls"}`, "error: comand"},

		{"fsGetWorkingDirectory", `{}`, "{D}"},
		{"fsWriteFile", `{"path": "src/main.go", "content": "one\ntwo\ntwo\n"}`, "{D}/src/main.go"},
		{"fsEditFile", `{"path": "src/main.go", "oldString": "two", "newString": "2"}`, "error: occurs 2 times"},
		{"fsEditFile", `{"path": "src/main.go", "oldString": "one", "newString": "1"}`, "Replaced 1"},
		{"fsReadFile", `{"path": "src/main.go"}`, `"1\ntwo\ntwo\n"`},
		{"fsReadFile", `{"path": "binary"}`, "error: not UTF-8"},
		{"fsReadFile", `{"path": "large"}`, "error: larger than"},
		{"fsListDirectory", `{"path": "src"}`, "main.go"},

		{"codegenListDir", `{"relativeWorkspacePath": "."}`, "{D}/src"},
		{"codegenFileSearch", `{"query": "smain"}`, "src/main.go"},
		{"codegenGrepSearch", `{"query": "^T.o$", "includePattern": "*.txt"}`, "src/skip.txt"},
		{"codegenGrepSearch", `{"query": "^T.o$", "includePattern": "*.txt", "excludePattern": "skip.*"}`, `"matches":[]`},
		{"codegenGrepSearch", `{"query": "("}`, "error: regular expression"},
		{"codegenReadFileRange", `{"targetFile": "src/main.go", "startLineOneIndexed": 3, "endLineOneIndexedInclusive": 9}`, `"content":"two\n"`},
		{"codegenReadFileRange", `{"targetFile": "src/main.go", "startLineOneIndexed": 1, "endLineOneIndexedInclusive": 251}`, "error: 250"},

		{"fsDeleteFileOrDirectory", `{"path": "", "recursive": true}`, "error: empty"},
		{"fsDeleteFileOrDirectory", `{"path": "src"}`, "error: not empty"},
		{"fsDeleteFileOrDirectory", `{"path": "src", "recursive": true}`, "deleted"},
	})
}

func TestModelTools(t *testing.T) {
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		data, _ := io.ReadAll(r.Body)
		switch body := string(data); {
		case r.Header.Get("Authorization") != "Bearer key" || strings.Contains(body, "SECRET"):
			http.Error(w, "bad key or hidden file", http.StatusUnauthorized)
		case strings.Contains(body, "cut"):
			fmt.Fprint(w, `{"choices": [{"message": {"content": "half"}, "finish_reason": "length"}]}`)
		case strings.HasSuffix(r.URL.Path, "/chat/completions") && strings.Contains(body, "old"):
			fmt.Fprint(w, `{"choices": [{"message": {"content": "merged"}, "finish_reason": "stop"}]}`)
		case r.URL.Path == "/v1/rerank":
			fmt.Fprint(w, `{"results": [{"index": 1, "relevance_score": 0.9}, {"index": 0, "relevance_score": 0.1}]}`)
		case r.URL.Path == "/v2/code/rank":
			var in struct{ Codebase []struct{ Filename string } }
			_ = json.Unmarshal(data, &in)
			fmt.Fprintf(w, `{"results": [{"filename": %q, "score": 0.9}]}`, in.Codebase[len(in.Codebase)-1].Filename)
		}
	}))
	defer provider.Close()
	t.Setenv("MORPH_API_KEY", "")
	t.Setenv("RELACE_API_KEY", "")
	s := newSandbox(t)
	s.run([]step{{"PUT", "/codegen/fastapply/a", `{"codeEdit": "x"}`, 503, "MORPH_API_KEY"}})
	s.callTools([]toolStep{{"codegenRerank", `{"query": "x"}`, "error: none is configured"}})
	s.file(".env", "SECRET")
	s.file("lib/b", "relevant")
	for _, name := range []string{"MORPH", "RELACE"} {
		t.Setenv(name+"_BASE_URL", provider.URL)
		t.Setenv(name+"_API_KEY", "key")
		s.file("a", "old")
		s.run([]step{
			{"PUT", "/codegen/fastapply/a", `{"codeEdit": "cut"}`, 502, "unchanged"},
			{"PUT", "/codegen/fastapply/a", `{"codeEdit": "x"}`, 200, `"originalContent":"old","updatedContent":"merged"`},
			{"GET", "/codegen/reranking/?query=x", "", 200, `"files":[{"path":"{D}/lib/b","content":"relevant","score":0.9}]`},
		})
		if got := s.content("a"); got != "merged" {
			t.Errorf("%s: the file has %q", name, got)
		}
	}
	s.callTools([]toolStep{
		{"codegenEditFile", `{"targetFile": "new", "codeEdit": "old"}`, "applied"},
		{"codegenReapply", `{"targetFile": "new"}`, "applied"},
		{"codegenReapply", `{"targetFile": "lib/b"}`, "error: no recent edit"},
		{"fsWriteFile", `{"path": "new", "content": "by hand"}`, "new"},
		{"codegenReapply", `{"targetFile": "new"}`, "error: changed by something else"},
		{"codegenParallelApply", `{"edits": [{"targetFile": "p", "codeEdit": "old"}, {"targetFile": "./p", "codeEdit": "old"}]}`, "error: different files"},
		{"codegenParallelApply", `{"edits": [{"targetFile": "p", "codeEdit": "old"}, {"targetFile": "q", "codeEdit": "cut"}]}`, "error: applied {D}/p"},
		{"codegenParallelApply", `{"edits": [{"targetFile": "q", "codeEdit": "old"}]}`, "{D}/q"},
		{"codegenCodebaseSearch", `{"query": "x", "targetDirectories": ["lib"]}`, "lib/b"},
	})
}
