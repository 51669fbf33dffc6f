package clients

import (
	"bufio"
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/controlplane/region"
	"agentdrive/internal/testing/testnet"
)

const casesLimit = 6 * time.Minute // of all cases of a client; bounds a failure

func TestMain(m *testing.M) {
	testnet.Isolate()
	m.Run()
}

func TestClients(t *testing.T) {
	if why := cluster.Unfit(); why != "" {
		t.Skip(why)
	}
	bin, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: []string{
		"--api", "0.0.0.0:0", "--gateway", "0.0.0.0:0", // so that only the rules keep sandboxes off
		"--regions", region.DefaultWithAliases + ",lab",
	}})
	images(t, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")
	together := map[string]func(*testing.T, *cluster.Cluster){
		"javascript": func(t *testing.T, c *cluster.Cluster) { cases(t, c, javascript(t)) },
		"python":     func(t *testing.T, c *cluster.Cluster) { cases(t, c, python(t)) },
		"bl":         commandLine,
		"commands":   commands,
		"escape":     escape,
		"drive":      escapeDrive,
		"inside":     fromInside,
		"agents":     agentsAndFunctions,
		"jobs":       jobCommands,
		"connect":    connect,

		"drive-fields":     driveFields,
		"drive-forks":      driveForks,
		"sandbox-sdks":     savedBySDKs,
		"sandbox-files":    savedFiles,
		"sandbox-storage":  savedStorage,
		"sandbox-no-loss":  savedWithoutLoss,
		"sandbox-grace":    savedAfterGrace,
		"drive-buckets":    driveBuckets,
		"drive-undo":       driveUndo,
		"drive-authors":    driveAuthors,
		"drive-tools":      driveTools,
		"volume-refusals":  volumeRefusals,
		"volume-race":      volumeRace,
		"volume-templates": volumeTemplates,
		"volume-redeploy":  redeploy,
	}
	checkStandby := startIdlers(t, c)
	t.Run("clients", func(t *testing.T) { // ends when all have ended
		for name, test := range together {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				test(t, c)
			})
		}
	})
	t.Run("standby", checkStandby)
	t.Run("connection-limit", func(t *testing.T) { connectionLimit(t, c) })
	t.Run("agent-recovery", func(t *testing.T) { agentRecovery(t, c) })
	t.Run("job-recovery", func(t *testing.T) { jobRecovery(t, c) })
	t.Run("nested", func(t *testing.T) { nested(t, c) })
	t.Run("kill", func(t *testing.T) { kill(t, c) }) // alone: requests of others would fail
	t.Run("second-control-plane", func(t *testing.T) { secondControlPlane(t, c) })
	t.Run("volume-recovery", func(t *testing.T) { volumeRecovery(t, c) })
}

// do runs a command that must succeed, and returns what it printed.
func do(t testing.TB, c *cluster.Cluster, args ...string) string {
	t.Helper()
	r := c.Run(args...)
	if r.Code != 0 {
		t.Fatal(r)
	}
	return r.Stdout
}

// read runs a command with --json and reads what it printed.
func read[T any](t testing.TB, c *cluster.Cluster, args ...string) T {
	t.Helper()
	var out T
	if text := do(t, c, append(args, "--json")...); json.Unmarshal([]byte(text), &out) != nil {
		t.Fatalf("%v: %s", args, text)
	}
	return out
}

// told is a line of a program.
type told struct {
	Case  string
	Error string // "": it passed
	Ms    int
	Done  bool // nothing follows
}

// cases runs a program in an empty directory, with nothing but what `agentdrive
// env` prints, and makes subtests of what it tells. The cases named in unsupported
// must fail with status 501.
func cases(t *testing.T, c *cluster.Cluster, program []string, unsupported ...string) {
	env := []string{
		"AGENTDRIVE_DATA=" + c.Data,
		"HOME=" + t.TempDir(),      // nobody's ~/.blaxel
		"PYTHONDONTWRITEBYTECODE=", // compiling the client takes seconds
	}
	args := append([]string{"sh", "-c", `eval "$("$0" env)" && exec "$@"`, c.Bin()}, program...)
	r := cluster.Exec(context.Background(), t.TempDir(), casesLimit, env, args...)
	done := false
	for lines := bufio.NewScanner(strings.NewReader(r.Stdout)); lines.Scan(); {
		var said told
		if json.Unmarshal(lines.Bytes(), &said) != nil {
			continue // the client's own
		}
		if said.Done {
			done = true
			continue
		}
		t.Run(said.Case, func(t *testing.T) {
			t.Logf("%d ms", said.Ms)
			if slices.Contains(unsupported, said.Case) {
				if !strings.Contains(said.Error, `"code":501`) && !strings.Contains(said.Error, "status 501") {
					t.Errorf("want status 501, got %q", said.Error)
				}
			} else if said.Error != "" {
				t.Error(said.Error)
			}
		})
	}
	if !done || r.Code != 0 {
		t.Errorf("the program did not come to its end: %v", r)
	}
}
