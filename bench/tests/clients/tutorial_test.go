package clients

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

// tutorialStep is a command of the tutorial, with the output that the page shows.
type tutorialStep struct{ command, output string }

func tutorialSteps(t *testing.T) (steps []tutorialStep) {
	page, err := os.ReadFile("../../../docs/guide/tutorial.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, block := range regexp.MustCompile("(?s)```console\n(.*?)```").FindAllStringSubmatch(string(page), -1) {
		for line := range strings.Lines(strings.ReplaceAll(block[1], "\\\n", "")) {
			if command, ok := strings.CutPrefix(line, "$ "); ok {
				steps = append(steps, tutorialStep{command: strings.TrimSpace(command)})
			} else {
				steps[len(steps)-1].output += line
			}
		}
	}
	return steps
}

// TestTutorial runs the tutorial's commands in one shell of a laptop, and compares their output with the page.
// The laptop reaches nginx over a slow link, which fails for 30 s during the upload.
func TestTutorial(t *testing.T) {
	need.Time(t)
	s := newProxiedSite(t)
	s.startNginx(t)
	s.admin.ask("POST", s.admin.env["BL_API_URL"]+"/workspaces", `{"name":"tutorial"}`, nil)
	s.admin.env["BL_WORKSPACE"] = "tutorial"
	l := s.newLaptop(t)
	const copyDocs = `mkdir "$0/clone"; cp -r README.md docs "$0/clone"; chown -R "$1" "$0/clone"`
	if r := cluster.Exec(t.Context(), "../../..", casesLimit, nil, "sh", "-ec", copyDocs, l.home, fmt.Sprint(laptopUser)); r.Code != 0 {
		t.Fatal(r)
	}

	const separator = "--- next step"
	script := "cd clone; git init -q; git add .; git -c user.name=me -c user.email=me@localhost commit -qm first; exec 2>&1; set +e\n"
	steps := tutorialSteps(t)
	for _, step := range steps {
		if strings.HasPrefix(step.command, "curl -sS ") { // the page says that a reload takes a moment
			script += fmt.Sprintf("for i in $(seq 300); do %s | grep -qxF '%s' && break; sleep 0.2; done\n", step.command, strings.TrimSpace(step.output))
		}
		script += fmt.Sprintf("%s\necho \"exit $?\"; echo '%s'\n", step.command, separator)
	}
	awaitOutage := failLinkAfter(t, 256<<10, 30*time.Second)
	r := l.run(script)
	awaitOutage()
	outageNotes := regexp.MustCompile(`(?m)^(time=.* level=WARN .*\n|agentdrive: the servers are unreachable.*\n)+agentdrive: connected again.*\n`)
	outputs := strings.Split(outageNotes.ReplaceAllString(r.Stdout, ""), separator+"\n")
	if len(outputs) != len(steps)+1 {
		t.Fatal(r)
	}
	for i, step := range steps {
		want := step.output + "exit 0\n"
		if strings.HasPrefix(want, "conflict:") {
			want = step.output + "exit 1\n"
		}
		pattern := strings.NewReplacer("\n…\n", "\n(?s:.*)", "…", ".*").Replace("\n" + regexp.QuoteMeta(want))
		if !regexp.MustCompile("^" + pattern + "$").MatchString("\n" + outputs[i]) {
			t.Errorf("$ %s\n%s\nthe page has:\n%s", step.command, outputs[i], step.output)
		}
	}
}
