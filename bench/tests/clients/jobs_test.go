package clients

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

func awaitJobLog(t *testing.T, c *cluster.Cluster, job, text string, times int) {
	t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); ; time.Sleep(250 * time.Millisecond) {
		if log := do(t, c, "job", "logs", job); strings.Count(log, text) >= times {
			return
		} else if time.Now().After(deadline) {
			t.Fatalf("want %q %d times in: %s", text, times, log)
		}
	}
}

func (p installation) jobRecovery(t *testing.T, c *cluster.Cluster) {
	program := withScript(python(t), "job.py")
	do(t, c, "drive", "create", "squares")
	do(t, c, "deploy", example(t, "../../../docs/examples/squares-job", nil))
	cases(t, c, append(program, "start", fmt.Sprint(p.tasks)))
	awaitJobLog(t, c, "squares", "squared", p.tasks/5)
	p.crash(t)
	t.Log(do(t, c, "job", "executions", "squares"))
	cases(t, c, append(program, "finish", fmt.Sprint(p.tasks)))
	for line := range strings.Lines(do(t, c, "job", "logs", "squares")) {
		if t.Failed() || strings.Contains(line, "agentdrive:") {
			t.Log(strings.TrimSpace(line))
		}
	}
	if status := do(t, c, "status", "--json"); strings.Contains(status, "jobs/squares") {
		t.Errorf("instances are left: %s", status)
	}
	// Tasks append, so one that ran twice leaves two lines.
	do(t, c, "sandbox", "create", "squares", "--memory", "256", "--drive", "squares=/results")
	wantOutput(t, c, "squares", "echo $(ls /results | wc -l) $(cat /results/* | wc -l) $(cat /results/19.txt)", fmt.Sprint(p.tasks, p.tasks, 19*19))
	do(t, c, "sandbox", "delete", "squares")
	do(t, c, "job", "delete", "squares")
}

func jobCommands(t *testing.T, c *cluster.Cluster) { jobCommandsWith(t, c, taskOverlays) }

// jobCommandsWith takes the case for overlays, which not every runtime has.
func jobCommandsWith(t *testing.T, c *cluster.Cluster, overlays func(*testing.T, *cluster.Cluster)) {
	do(t, c, "deploy", projectDir(t, map[string]string{
		"Dockerfile": "FROM blaxel/py-app\nCMD eval \"$SCRIPT\"",
		"blaxel.toml": `type = "job"
name = "script"
runtime = {memory = 256, maxRetries = 1}
env = {SCRIPT = "exit 3"}
volumes = [{name = "scratch", mountPath = "/scratch", type = "ephemeral", sizeMb = 16}]
triggers = [{type = "cron", enabled = false, configuration = {schedule = "0 0 * * *", tasks = [{city = "Oslo"}]}}]`,
	}))
	if got := do(t, c, "job", "get", "script"); !strings.Contains(got, "Oslo") || strings.Contains(got, "exit 3") {
		t.Errorf("want the trigger and masked variables: %s", got)
	}
	refuses(t, c, "1 failed", "run", "job", "script")
	awaitJobLog(t, c, "script", "exited with code 3", 2)
	batches := projectDir(t, map[string]string{"good": `{"tasks": [{}, {}], "env": {"SCRIPT": "mkdir /scratch/private"}}`, "bad": "{\"tasks\": [\n{},]}"})
	do(t, c, "run", "job", "script", "--file", batches+"/good")
	refuses(t, c, "line 2, column", "run", "job", "script", "--file", batches+"/bad")
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	b.ask("POST", read[resource](t, c, "job", "get", "script").Metadata.URL+"/executions", `{"id": "slow", "env": {"SCRIPT": "echo asleep; sleep 600"}}`, nil)
	awaitJobLog(t, c, "script", "[slow/0] asleep", 1)
	var logs map[string]struct{ TotalCount int }
	b.ask("GET", b.env["BL_API_URL"]+"/observability/logs?resourceType=jobs&workloadIds=script&executionId=slow&taskId=task0", "", &logs)
	if logs["script"].TotalCount != 1 {
		t.Errorf("lines of one task: %+v", logs)
	}
	if got := do(t, c, "job", "cancel", "script", "slow") + do(t, c, "job", "list"); !strings.Contains(got, "cancelling") ||
		!strings.Contains(got, "DEPLOYED") {
		t.Error(got)
	}
	t.Run("forks", func(t *testing.T) { taskForks(t, c) })
	t.Run("overlays", func(t *testing.T) { overlays(t, c) })
	t.Run("drive-trigger", func(t *testing.T) { driveTrigger(t, c) })
	t.Run("stdio-function", func(t *testing.T) { stdioFunction(t, c) })
	t.Run("streaming-agent", func(t *testing.T) { streamingAgent(t, c) })
	do(t, c, "job", "delete", "script")
	t.Run("sample-settings", func(t *testing.T) { sampleSettings(t, c) })
}
