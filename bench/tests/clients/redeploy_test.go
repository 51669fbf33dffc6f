package clients

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

func projectDir(t testing.TB, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range files {
		name = filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func redeploy(t *testing.T, c *cluster.Cluster) {
	const base = "\ufefftype = 'sandbox'\r\nname = 'site'\r\nimage = 'blaxel/base-image'\r\n[runtime]\r\nmemory = 256\r\n"
	deploy := func(volume, release string) []string {
		if volume != "" {
			volume = "[[volumes]]\r\nname = '" + volume + "'\r\nmountPath = '/data'\r\n"
		}
		return []string{"deploy", projectDir(t, map[string]string{"blaxel.toml": base + volume, ".env": "RELEASE=" + release + "\r\n"})}
	}
	do(t, c, "volume", "create", "site", "--size", "8M")
	do(t, c, deploy("site", "1")...)
	do(t, c, "sandbox", "exec", "site", "echo $RELEASE >/data/releases; touch /own")
	do(t, c, deploy("site", "1")...)
	refuses(t, c, "volume typo not found", deploy("typo", "2")...)
	wantOutput(t, c, "site", "ls /own", "/own") // neither recreated it
	do(t, c, deploy("site", "2")...)
	wantOutput(t, c, "site", "echo $RELEASE >>/data/releases; cat /data/releases", "1 2")
	do(t, c, deploy("", "2")...)
	wantHolder(t, c, "site", "")
	do(t, c, "sandbox", "delete", "site")
}

func volumeTemplates(t *testing.T, c *cluster.Cluster) {
	first := projectDir(t, map[string]string{
		"blaxel.toml": "type = 'volume-template'\nname = 'seed'\ndefaultSize = 16\n",
		"bin/run":     "#!/bin/sh\necho one\n", "bin/a.log": "", ".blaxelignore": "\ufeff*.log\r\n", ".env": "SECRET=1\n",
	})
	if err := os.Symlink("bin/run", filepath.Join(first, "link")); err != nil {
		t.Fatal(err)
	}
	do(t, c, "deploy", first)
	second := projectDir(t, map[string]string{"big": strings.Repeat("two\n", 2<<20)})
	do(t, c, "volume", "template", "push", "seed:v2", second)
	refuses(t, c, "already has version v2", "volume", "template", "push", "seed:v2", first)
	refuses(t, c, "invalid tar", "volume", "template", "push", "seed", filepath.Join(second, "big"))
	refuses(t, c, "no version", "volume", "create", "seed-new", "--template", "seed:9")
	refuses(t, c, "do not fit in 8 MiB", "volume", "create", "seed-new", "--template", "seed", "--size", "8M")
	do(t, c, "volume", "create", "seed-new", "--template", "seed", "--size", "32M")

	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	api := b.env["BL_API_URL"]
	b.ask("POST", api+"/volumes", `{"metadata":{"name":"seed-old"},"spec":{"template":"seed:1"}}`, nil)
	b.ask("DELETE", api+"/volume_templates/seed/versions/v2", "", nil)
	var all []struct {
		State struct{ LatestVersion string }
	}
	b.ask("GET", api+"/volume_templates", "", &all)
	if len(all) != 1 || all[0].State.LatestVersion != "1" {
		t.Errorf("templates: %+v", all)
	}
	b.ask("DELETE", api+"/volume_templates/seed", "", nil)
	refuses(t, c, "not found", "volume", "template", "get", "seed")

	do(t, c, "sandbox", "create", "seeded", "--memory", "256", "--volume", "seed-old=/old:ro", "--volume", "seed-new=/new")
	wantOutput(t, c, "seeded", "cd /old; ./link; find . | sort; uniq -c /new/big", "one . ./bin ./bin/run ./link 2097152 two")
	do(t, c, "sandbox", "delete", "seeded")
}
