package buildoutput

import (
	"strings"
	"testing"
)

func TestKindOf(t *testing.T) {
	files := map[string]string{
		"/.gitignore":     "out/\n*.gen\n!kept.gen\n",
		"/Makefile":       "CC := cc\n\tx\nbook ./index: a \\\n b\n\tcat\nmain.h: other.h\nsite/%.html: site/%.md; md\n%: %.in\n\tcp\nsite:\n\ttrue\n$(call f, name):\n\ttrue\n",
		"/out/clone/.git": "",
	}
	for file, want := range map[string]Kind{
		"/a": Source, "/b": Source, "/CC": Source, "/main.h": Source, "/kept.gen": Source, "/site/a.md": Source, "/site/book": Source,
		"/book": Output, "/index": Output, "/site/a.html": Output, "/lib/x.o": Output, "/lib/x.gen": Output, "/out/deep/x": Output,
		"/out/clone/x.gen": Source, "/.git/refs/x.gen": Neither,
	} {
		var d Dir
		names := strings.Split(file, "/")
		for i := 1; i < len(names); i++ {
			dir := strings.Join(names[:i], "/")
			d = d.Enter(dir, func(name string) (string, bool) {
				text, exists := files[dir+"/"+name]
				return text, exists
			})
		}
		if got := d.KindOf(file); got != want {
			t.Errorf("%s is of kind %d, want %d", file, got, want)
		}
	}
}

func TestCacheRuleFor(t *testing.T) {
	for path, want := range map[string]CacheRule{
		"/src/__pycache__": Always, "/a.o": Always, "/node_modules/.vite": Always, "/.venv/lib/site-packages/m/__pycache__": Always,
		"/dist": IfIgnored, "/lib/a.so": IfIgnored, "/.env": IfMarked, "/conf.d/": IfMarked, "/app.db": IfMarked, "/node_modules": IfMarked,
		"/node_modules/.package-lock.json": Always, "/node_modules/.pnpm-workspace-state-v1.json": Always, "/node_modules/.pnpm-store/": Always,
		"/node_modules/.pnpm/lock.yaml": Always, "/node_modules/.pnpm/": Never, "/node_modules/.bin/": Never, "/node_modules/m/.env": Never,
		"/node_modules/m/dist": Never, "/.venv/lib/site-packages/a.so": Never, "/.git/refs/heads/a.o": Never,
	} {
		if got := CacheRuleFor(strings.TrimSuffix(path, "/"), strings.HasSuffix(path, "/")); got != want {
			t.Errorf("%s has the rule %d, want %d", path, got, want)
		}
	}
}
