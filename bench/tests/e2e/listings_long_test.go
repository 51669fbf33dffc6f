//go:build long

package e2e

import (
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"agentdrive/bench/cluster"
)

func TestListingsWithoutADriveGroup(t *testing.T) {
	cluster.Need(t, "curl", "mkfs.ext4")
	g := newSpread(t, 6, 2)
	c := g.c
	g.do("cluster", "set", "--metadata-replicas=3")
	holders := g.balance(6)
	for _, kind := range [][]string{{"drive", "create"}, {"volume", "create", "--size=16MiB"}} {
		for _, name := range []string{"down", "up"} { // in groups 1 and 2
			g.do(append(slices.Clone(kind), name)...)
		}
	}
	c.Mount("up", "a", g.admin()...)
	ports := g.ports[len(g.ports)-3:]
	pid := c.Spawn("plane", g.admin("controlplane", "--data", c.Root+"/plane", "--api", ports[0], "--gateway", ports[1], "--peer-listen", ports[2])...)
	t.Cleanup(func() {
		noError(t, syscall.Kill(pid, syscall.SIGTERM))
		c.Gone(pid)
	})
	c.Eventually("the API", func() bool { return try("/", "curl", "-sf", "--noproxy", "*", ports[0]+"/healthz") == nil })
	get := func(path, want string) {
		t.Helper()
		key := strings.TrimSpace(read(t, c.Root+"/plane/controlplane/key"))
		got := must(t, "/", "curl", "-s", "-m", "60", "--noproxy", "*", "-H", "Authorization: Bearer "+key, ports[0]+"/v0"+path)
		if !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("%s: want %s, got %s", path, want, got)
		}
	}
	get("/drives", `"down"`)
	for _, id := range holders[1][:2] {
		g.killMeta(id)
	}
	g.statusSays("group 1 has no leader")

	for command, want := range map[string]string{
		"drive list":  `down +- +- +1\nup +1 `,
		"volume list": `down +16.0 MiB +- +UNKNOWN.*\nup +16.0 MiB +\d`,
		"top --once":  `(?s)drives are missing.* up\n`,
	} {
		r := c.Run(g.admin(strings.Fields(command)...)...)
		if r.Code != 5 || !strings.Contains(r.Stderr, "drive groups [1]") || !regexp.MustCompile(want).MatchString(r.Stdout) {
			t.Errorf("%s: want %s, got %v", command, want, r)
		}
	}
	g.do("volume", "get", "up")
	g.do("volume", "create", "new", "--size=16MiB")
	get("/drives", `"down"`)
	get("/volumes", `"down"`)
	get("/drive-usage?drives=down,up", `"down".*"unknown":true.*"up","bytes":0,"files":1`)
	get("/cluster", `"unknownDrives":1`)
}
