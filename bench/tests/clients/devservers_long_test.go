//go:build long

package clients

import (
	"testing"

	"agentdrive/bench/cluster"
)

// vite serves a module from its cache until it gets an event for the file.
var vite = devServer{
	name: "vite", packages: npmPackages("testdata/vite-tsc"), directory: "node_modules", extension: ".ts",
	project: map[string]string{"main.js": `console.log(import.meta.glob("./src/**/*.ts", {eager: true}))`},
	command: "/tools/node_modules/.bin/vite",
	report:  `curl -s localhost:5173/main.js | grep -o 'from "/src/[^"]*' | sed 's|from "|localhost:5173|' | xargs -r curl -sw '\n' | grep -v sourceMappingURL`,
}

var tsc = devServer{
	name: "tsc", packages: npmPackages("testdata/vite-tsc"), directory: "node_modules", extension: ".ts",
	project: map[string]string{"tsconfig.json": `{"include": ["src"], "compilerOptions": {"lib": ["es5"], "rootDir": "src", "outDir": "/tmp/built"}}`},
	command: "/tools/node_modules/.bin/tsc --watch",
	report:  `awk '/Starting/ { errors = "" } { errors = errors $0 } /Watching for file changes/ { last = errors } END { print last }' /tmp/output`,
}

var uvicorn = devServer{
	name: "uvicorn", directory: "python", extension: ".py",
	packages: func(t *testing.T) string { return sandboxPackages(t, "testdata/uvicorn") },
	project: map[string]string{"main.py": `import pathlib
print("loaded", [p.read_text() for p in pathlib.Path("src").rglob("*.py")], flush=True)
async def app(scope, receive, send): pass`},
	command: "env PYTHONPATH=/tools/python python3 -m uvicorn main:app --reload",
	// Without watchfiles, uvicorn would poll.
	report: "grep -q 'using WatchFiles' /tmp/output && grep loaded /tmp/output | tail -1",
}

func TestDevServers(t *testing.T) {
	cluster.Need(t)
	bin, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: []string{"--api", "127.0.0.1:0", "--gateway", "127.0.0.1:0"}})
	images(t, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")
	for _, server := range []devServer{vite, tsc, uvicorn} {
		t.Run(server.name, func(t *testing.T) {
			t.Parallel()
			server.seesAllChanges(t, c)
		})
	}
}
