package clients

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

const (
	counterExample = "../../../docs/examples/counter-agent"
	notesExample   = "../../../docs/examples/mcp-function"
	agentSecret    = "s3cr3t-of-the-counter"
)

type counterReply struct{ Count, Release int }

func count(t *testing.T, c *cluster.Cluster) counterReply {
	t.Helper()
	return read[counterReply](t, c, "run", "agent", "counter", "--data", "{}")
}

// example copies a project and prepends text to some of its files.
func example(t *testing.T, source string, prefixes map[string]string) string {
	dir := t.TempDir()
	copyTo(t, dir, source)
	for name, prefix := range prefixes {
		text, _ := os.ReadFile(filepath.Join(dir, name)) // it may be new
		if err := os.WriteFile(filepath.Join(dir, name), append([]byte(prefix), text...), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// steadyCount checks that no request is dropped and no count lost until stop.
func steadyCount(t *testing.T, url string, last int) (stop func()) {
	var done atomic.Bool
	var loop sync.WaitGroup
	loop.Go(func() {
		var longest time.Duration
		for ; !done.Load(); time.Sleep(50 * time.Millisecond) {
			start := time.Now()
			res, err := http.Post(url, "application/json", nil)
			if err != nil {
				t.Error(err)
				return
			}
			var got counterReply
			err = json.NewDecoder(res.Body).Decode(&got)
			res.Body.Close()
			if last++; err != nil || got.Count != last {
				t.Errorf("request %d: %s, %+v, %v", last, res.Status, got, err)
				return
			}
			longest = max(longest, time.Since(start))
		}
		t.Logf("%d requests; the longest took %v", last, longest)
	})
	return func() { done.Store(true); loop.Wait() }
}

func agentsAndFunctions(t *testing.T, c *cluster.Cluster) {
	do(t, c, "volume", "create", "counter", "--size", "16M")
	do(t, c, "drive", "create", "notes")
	do(t, c, "drive", "set", "notes", "--history", "1h")
	private := read[struct{ URL string }](t, c, "deploy", example(t, notesExample, nil)).URL
	if res, err := http.Get(private); err != nil || res.Body.Close() != nil || res.StatusCode != http.StatusUnauthorized {
		t.Errorf("anonymous request to a private function: %v, %v", res, err)
	}
	release := func(n string) string {
		return example(t, counterExample, map[string]string{"blaxel.toml": "public = true\n", ".env": "TOKEN=" + agentSecret + "\nRELEASE=" + n})
	}
	url := read[struct{ URL string }](t, c, "deploy", release("1")).URL
	wantHolder(t, c, "counter", "agent:counter")
	stop := steadyCount(t, url, count(t, c).Count)
	defer stop()
	do(t, c, "deploy", release("2"))
	refuses(t, c, "nothing to build", "deploy", projectDir(t, map[string]string{"blaxel.toml": "type = 'agent'\nname = 'counter'\npublic = true"}))
	refuses(t, c, "exited with code 1", "deploy", projectDir(t, map[string]string{
		"blaxel.toml": "type = 'agent'\nname = 'counter'\npublic = true\nimage = 'agent/counter'\nvolumes = [{name = 'counter', mountPath = '/data'}]",
	}))
	stop()
	if log := do(t, c, "agent", "logs", "counter"); !strings.Contains(log, "starting release 2") || !strings.Contains(log, "KeyError: 'RELEASE'") {
		t.Errorf("log: %s", log)
	}
	if got := do(t, c, "agent", "get", "counter"); !strings.Contains(got, "TOKEN") || strings.Contains(got, agentSecret) {
		t.Errorf("the secret is not masked: %s", got)
	}
	t.Run("python", func(t *testing.T) {
		cases(t, c, withScript(python(t), "deployed.py"))
	})
	do(t, c, "run", "function", "notes", "--path", "/mcp?async=true", "--data",
		`{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{"name":"add_note","arguments":{"text":"last"}}}`)
	for start := time.Now(); !strings.Contains(do(t, c, "function", "logs", "notes"), "attempt 1: status 200"); time.Sleep(100 * time.Millisecond) {
		if time.Since(start) > time.Minute {
			t.Fatal("the asynchronous request did not finish")
		}
	}
	if list := do(t, c, "function", "list"); !strings.Contains(list, "DEPLOYED") {
		t.Errorf("functions: %s", list)
	}
	wantLastAuthor(t, c, "notes", "function/notes")
	do(t, c, "function", "delete", "notes")
	do(t, c, "sandbox", "create", "notes", "--memory", "256", "--drive", "notes=/notes")
	wantOutput(t, c, "notes", "tail -n 1 /notes/notes.txt", "last")
	do(t, c, "sandbox", "delete", "notes")
}

var asyncSuccess = regexp.MustCompile(`asynchronous request \w+, attempt 1: status 200`)

// agentRecovery continues with the agent that agentsAndFunctions has deployed.
func (p installation) agentRecovery(t *testing.T, c *cluster.Cluster) {
	starts := func() int {
		return strings.Count(do(t, c, "agent", "logs", "counter", "-n", "100000"), "starting release")
	}
	instances := func() int { return strings.Count(do(t, c, "status", "--json"), `"agents/counter"`) }
	before, started := count(t, c), starts()
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	const accepted = 20
	for range accepted {
		b.ask("POST", b.env["BL_RUN_URL"]+"/default/agents/counter?async=true", "{}", nil)
	}
	p.crash(t)
	c.Eventually("every accepted request to succeed", func() bool {
		finished := asyncSuccess.FindAllString(do(t, c, "agent", "logs", "counter", "-n", "100000"), -1)
		slices.Sort(finished)
		return len(slices.Compact(finished)) == accepted
	})
	if after := count(t, c); after.Count <= before.Count+accepted || starts() != started || instances() != 1 {
		t.Errorf("%+v after %+v; %d new starts, %d instances", after, before, starts()-started, instances())
	}
	do(t, c, "agent", "delete", "counter")
	wantHolder(t, c, "counter", "")
	refuses(t, c, "not found", "run", "agent", "counter")
	if n := instances(); n != 0 {
		t.Errorf("%d instances are left", n)
	}
}
