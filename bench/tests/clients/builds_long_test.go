//go:build long

package clients

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"strings"
	"testing"
	"testing/fstest"
	"time"
)

func TestBuildDetectedProjects(t *testing.T) {
	s := newBuildSite(t, `"disk": "8GiB"`)
	images(t, s.Bin(), s.Data)
	s.start()
	var wheel, module bytes.Buffer
	z := zip.NewWriter(&wheel)
	s.must(z.AddFS(fstest.MapFS{
		"word.py":                     {Data: []byte("text = 'from pip'")},
		"word-1.0.dist-info/METADATA": {Data: []byte("Metadata-Version: 2.1\nName: word\nVersion: 1.0\n")},
		"word-1.0.dist-info/WHEEL":    {Data: []byte("Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")},
		"word-1.0.dist-info/RECORD":   {},
	}))
	s.must(z.Close())
	w := tar.NewWriter(&module)
	s.must(w.AddFS(fstest.MapFS{
		"package/package.json": {Data: []byte(`{"name": "word", "version": "1.0.0"}`)},
		"package/index.js":     {Data: []byte("module.exports = 'from npm'")},
	}))
	s.must(w.Close())
	s.write(s.packages, map[string]string{
		"pip/word/word-1.0-py3-none-any.whl": wheel.String(),
		"npm/word.tgz":                       module.String(),
		"npm/word": `{"name": "word", "versions": {"1.0.0": {"name": "word", "version": "1.0.0", "dist": {"tarball": "` +
			s.mirror + `/npm/word.tgz"}}}}`,
	})
	const (
		python = "import word; open('/out', 'w').write(word.text)"
		node   = "require('fs').writeFileSync('/out', require('word'))"
		npm    = `{"dependencies": {"word": "1.0.0"}, "scripts": {"build": "cp a.js b.js", "start": "node b.js"}}`
	)
	for _, c := range []struct {
		name, log, out string
		files          map[string]string
	}{
		{"requirements", "installed word", "from pip", map[string]string{"requirements.txt": "word", "main.py": python}},
		{"Python code changed", "Using cache", "from pip", map[string]string{"requirements.txt": "word", "app.py": python}},
		{"pyproject", "installed word", "from pip", map[string]string{"pyproject.toml": "[project]\ndependencies = ['word>=1']", "src/main.py": python}},
		{"Node", "added 1 package", "from npm", map[string]string{"package.json": npm, "a.js": node}},
		{"Node code changed", "Using cache", "from npm", map[string]string{"package.json": npm, "a.js": node + ";"}},
		{"entrypoint", "base-image", "from sh", map[string]string{"blaxel.toml": "[entrypoint]\nprod = 'sh run'", "run": "echo from sh >/out"}},
	} {
		start := time.Now()
		s.deploy(c.files, c.log, "app deployed")
		t.Logf("%s: %.1f s", c.name, time.Since(start).Seconds())
		s.expect("timeout 20 sh -c 'until [ -s /out ]; do sleep 0.1; done'; cat /out", c.out)
	}
	s.expect("pip install -q word 2>/dev/null && python3 -c 'import word; print(word.text)'", "from pip")
	if list := s.Do("image", "list"); strings.Count(list, "sandbox/app") != 6 {
		t.Errorf("want five builds and latest:\n%s", list)
	}
}

func TestBuildWithoutShell(t *testing.T) {
	s := newBuildSite(t, `"disk": "256MiB"`)
	s.start()
	const base = "FROM scratch\nCOPY --from=tiny /bin/busybox /\n"
	s.Do("deploy", projectDir(t, map[string]string{
		"Dockerfile": base + `ENTRYPOINT ["/busybox", "echo", "no $shell"]`, "blaxel.toml": "type = 'job'\nname = 'bare'",
	}))
	s.api.ask("POST", s.api.env["BL_API_URL"]+"/jobs/bare/executions", `{"tasks": [{}]}`, nil)
	s.await(s.api, "/observability/logs?resourceType=jobs&workloadIds=bare&taskId=task0", "no $shell")

	s.Do("deploy", projectDir(t, map[string]string{
		"Dockerfile": base + "COPY index.html /www/", "index.html": "served",
		"blaxel.toml": "type = 'agent'\nname = 'bare'\nentrypoint.prod = '/busybox httpd -f -p 1338 -h /www'",
	}))
	if got := s.Do("run", "agent", "bare", "--method", "GET"); !strings.Contains(got, "served") {
		t.Errorf("the agent responded %q", got)
	}

	s.deploy(map[string]string{"Dockerfile": base}, "app deployed")
	if r := s.Run("sandbox", "exec", "app", "true"); r.Code == 0 || !strings.Contains(r.Stderr, "no /bin/sh") {
		t.Error(r)
	}
	s.deploy(map[string]string{"Dockerfile": base + "CMD /busybox echo $HOME"}, "no /bin/sh")
}

func TestBuildLimits(t *testing.T) {
	s := newBuildSite(t, `"disk": "64MiB", "memory": "256MiB", "timeout": "10s"`)
	s.start()
	for step, want := range map[string]string{
		"RUN dd if=/dev/zero of=/big bs=1M count=100":      "No space left",
		"RUN dd if=/dev/zero of=/dev/null bs=400M count=1": "memory limit",
		"ADD http://" + s.forbidden + "/file /":            "time limit",
	} {
		s.deploy(map[string]string{"Dockerfile": "FROM tiny\n" + step}, want)
	}
	s.deploy(map[string]string{"Dockerfile": "FROM tiny\nUSER 1000\nRUN grep -q ^Uid:.1000 /proc/self/status"}, "app deployed")
	if s.reached.Load() != 0 {
		t.Error("ADD reached an address that is not allowed")
	}
}
