package guest

import "testing"

func TestSearches(t *testing.T) {
	s := newSandbox(t)
	s.file("app/src/main.go", "package main // agentic\n")
	s.file("app/README.md", "one\nAgentic\nthree\n")
	s.file("app/node_modules/x.md", "agentic\n")
	s.file("app/.hidden.md", "agentic\n")
	s.run([]step{
		{
			"GET", "/filesystem-find/{E}%2Fapp?patterns=*.{md,txt},*.go", "", 200,
			`{"matches":[{"path":"README.md","type":"file"},{"path":"src/main.go","type":"file"}],"total":2}`,
		},
		{"GET", "/filesystem-find/{D}/app?maxResults=1", "", 200, `"total":1`},
		{"GET", "/filesystem-find/app?excludeDirs=&excludeHidden=false&patterns=*.md&maxResults=0", "", 200, `"total":3`},
		{"GET", "/filesystem-find/app?type=directory", "", 200, `{"matches":[{"path":"src","type":"directory"}],"total":1}`},
		{"GET", "/filesystem-find/app?patterns=none", "", 200, `{"matches":[],"total":0}`},
		{"GET", "/filesystem-find/app?type=socket", "", 400, "type"},
		{"GET", "/filesystem-find/app?maxResults=-1", "", 400, "maxResults"},
		{"GET", "/filesystem-find/app?patterns=[a", "", 400, "glob"},
		{"GET", "/filesystem-find/app?excludeHidden=maybe", "", 400, "excludeHidden"},
		{"GET", "/filesystem-find/none", "", 404, "none"},
		{"GET", "/filesystem-find/app/README.md", "", 400, "not a directory"},

		{"GET", "/filesystem-search/{D}/app?query=mngo", "", 200, `{"matches":[{"path":"src/main.go","type":"file","score":`},
		{"GET", "/filesystem-search/{E}%2Fapp%2Fmngo", "", 200, `{"matches":[{"path":"src/main.go","type":"file","score":`},
		{"GET", "/filesystem-search/app", "", 200, `"total":3`},
		{"GET", "/filesystem-search/app?query=zzz", "", 200, `{"matches":[],"total":0}`},
		{"GET", "/filesystem-search/app?maxResults=x", "", 400, "maxResults"},

		{
			"GET", "/filesystem-content-search/app?query=agentic", "", 200,
			`{"query":"agentic","matches":[{"path":".hidden.md","line":1,"column":1,"text":"agentic"},{"path":"README.md",`,
		},
		{"GET", "/filesystem-content-search/app?query=agentic&caseSensitive=true&filePattern=*.go", "", 200, `"total":1`},
		{"GET", "/filesystem-content-search/app?query=Agentic&caseSensitive=true&contextLines=99", "", 200, `"context":"one\nAgentic\nthree"`},
		{"GET", "/filesystem-content-search/app?query=none", "", 200, `"matches":[],"total":0`},
		{"GET", "/filesystem-content-search/app", "", 400, "query"},
		{"GET", "/filesystem-content-search/none?query=x", "", 404, "none"},
	})
}
