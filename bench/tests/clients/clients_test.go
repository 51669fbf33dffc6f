package clients

import (
	"bufio"
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/controlplane/region"
	"agentdrive/internal/testing/testnet"
)

const casesLimit = 6 * time.Minute // of one case or command of a client; bounds a failure

func TestMain(m *testing.M) {
	testnet.Isolate()
	m.Run()
}

func TestClients(t *testing.T) {
	cluster.Need(t)
	bin, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	c := cluster.New(t, cluster.Options{Bin: bin, Platform: []string{
		"--api", "0.0.0.0:0", "--gateway", "0.0.0.0:0", // so that only the rules keep sandboxes off
		"--regions", region.DefaultWithAliases + ",lab", "--command-wait", "61s",
	}})
	images(t, bin, c.Data)
	c.Up()
	c.WaitFor("healthy")
	installation{
		client: func(*testing.T) *cluster.Cluster { return c },
		crash:  func(t *testing.T) { killControlPlane(t, c) },
		tasks:  100,
	}.commonCases(t)
	t.Run("limits", func(t *testing.T) { hostLimits(t, c) })
	t.Run("laptop", func(t *testing.T) { fromLaptop(t, c) })
}

// killControlPlane also checks, at the end of the test, that another process has taken its place.
func killControlPlane(t *testing.T, c *cluster.Cluster) {
	before := read[cluster.Status](t, c, "status").ControlPlane.Pid
	if before == 0 {
		t.Fatal("status shows no control plane")
	}
	if err := syscall.Kill(before, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	http.DefaultClient.CloseIdleConnections()
	t.Cleanup(func() {
		st := read[cluster.Status](t, c, "status")
		if st.ControlPlane.State != "up" || st.ControlPlane.Pid == before || st.Node.State != "up" {
			t.Errorf("control plane %+v, was %d; node %+v", st.ControlPlane, before, st.Node)
		}
	})
}

// installation is a single host or a Kubernetes cluster.
type installation struct {
	client     func(*testing.T) *cluster.Cluster
	crash      func(*testing.T)  // ends the control plane with SIGKILL
	tasks      int               // of a job that must outlast the start of a crash; at least 20
	exceptions map[string]string // why it cannot run a case, by the name of that

	losesLayers bool // the changes of an overlay end with a restart, unless the sandbox has storage
}

type commonCase = func(*testing.T, *cluster.Cluster)

func (p installation) start(t *testing.T, name string, test commonCase) {
	t.Run(name, func(t *testing.T) {
		if why := p.exceptions[name]; why != "" {
			t.Skip(why)
		}
		test(t, p.client(t))
	})
}

// together starts cases that run when the calling test has returned.
func (p installation) together(t *testing.T, tests map[string]commonCase) {
	for name, test := range tests {
		p.start(t, name, func(t *testing.T, c *cluster.Cluster) {
			t.Parallel()
			test(t, c)
		})
	}
}

// commonCases run on both kinds of installation.
func (p installation) commonCases(t *testing.T) {
	checkStandby := startIdlers(t, p.client(t))
	t.Run("clients", func(t *testing.T) {
		p.together(t, map[string]commonCase{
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

			"privileges":       privileges,
			"host-commands":    hostCommands,
			"drive-fields":     driveFields,
			"drive-forks":      driveForks,
			"own-forks":        ownForks,
			"overlay-commits":  overlayCommits,
			"overlay-bases":    p.overlayBases,
			"overlay-saved":    overlaySnapshots,
			"overlay-end":      overlayCommitsAtEnd,
			"sandbox-sdks":     savedBySDKs,
			"sandbox-files":    savedFiles,
			"sandbox-storage":  savedStorage,
			"sandbox-no-loss":  savedWithoutLoss,
			"sandbox-grace":    savedAfterGrace,
			"drive-buckets":    driveBuckets,
			"drive-undo":       driveUndo,
			"drive-authors":    driveAuthors,
			"drive-tools":      driveTools,
			"drive-nodemon":    nodemon.seesAllChanges,
			"volume-refusals":  volumeRefusals,
			"base-home":        baseHome,
			"volume-race":      volumeRace,
			"volume-templates": volumeTemplates,
			"volume-redeploy":  redeploy,
		})
	})
	t.Run("standby", checkStandby)
	// These run alone: requests of others would fail.
	p.start(t, "connection-limit", connectionLimit)
	p.start(t, "agent-recovery", p.agentRecovery)
	p.start(t, "job-recovery", p.jobRecovery)
	p.start(t, "nested", nested)
	p.start(t, "kill", p.kill)
	p.start(t, "second-control-plane", secondControlPlane)
	p.start(t, "overlay-recovery", overlayRecovery)
	p.start(t, "volume-new", newVolumes) // volume-templates must not see its template
	p.start(t, "volume-recovery", volumeRecovery)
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
	Case    string
	Error   string // "": it passed
	Ms      int
	Skipped string // why it did not run
	Done    bool   // nothing follows
}

// cases runs a program in an empty directory, with nothing but what `agentdrive
// env` prints, and makes subtests of what it tells. It returns how long each case took.
func cases(t *testing.T, c *cluster.Cluster, program []string) map[string]time.Duration {
	env := []string{
		"AGENTDRIVE_DATA=" + c.Data,
		"HOME=" + t.TempDir(),      // nobody's ~/.blaxel
		"PYTHONDONTWRITEBYTECODE=", // compiling the client takes seconds
	}
	args := append([]string{"sh", "-c", `eval "$("$0" env)" && exec "$@"`, c.Bin()}, program...)
	r := cluster.ExecUntilSilent(context.Background(), t.TempDir(), casesLimit, env, args...)
	done, took := false, map[string]time.Duration{}
	for lines := bufio.NewScanner(strings.NewReader(r.Stdout)); lines.Scan(); {
		var said told
		if json.Unmarshal(lines.Bytes(), &said) != nil {
			continue // the client's own
		}
		if said.Done {
			done = true
			continue
		}
		took[said.Case] = time.Duration(said.Ms) * time.Millisecond
		t.Run(said.Case, func(t *testing.T) {
			if said.Skipped != "" {
				t.Skip(said.Skipped)
			}
			t.Logf("%d ms", said.Ms)
			if said.Error != "" {
				t.Error(said.Error)
			}
		})
	}
	if !done || r.Code != 0 {
		t.Errorf("the program did not come to its end: %v", r)
	}
	return took
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
