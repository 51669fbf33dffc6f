package harness

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/retry"
)

// stepPeriod is the time between the starts of an agent's steps, unless they take longer.
const stepPeriod = 500 * time.Millisecond

// span is a period of time.
type span struct{ from, to time.Time }

// routine is what each agent of a fleet does in a step.
type routine struct {
	name  string
	dirs  []string // shared by all agents, like files
	files []string
	parts []func(a *agent, step int) error
	check func(agents []*agent) error
}

// taskRoutine shares status files and a queue of tasks, without locks.
var taskRoutine = &routine{
	name: "fleet", dirs: []string{"status", "queue", "done"}, files: []string{"log"},
	parts: []func(*agent, int) error{
		(*agent).writeOwnFiles, (*agent).appendToLog, (*agent).saveStatus, (*agent).readPeers, (*agent).addTask, (*agent).claimTask,
	},
	check: checkFleetTasks,
}

// agent is one member of a fleet.
type agent struct {
	python
	routine *routine
	peers   int // how many agents the fleet has
	id      int
	root    string // the fleet's directory, as the agent's mount shows it
	random  *rand.Rand
	steps   []span        // that it has finished
	claimed []string      // tasks
	warm    chan struct{} // closed after warmUpSteps
}

// newFleet creates a fleet's directory, and an agent for each path to it.
func newFleet(r *routine, roots []string) (agents []*agent, err error) {
	for _, dir := range append([]string{"", "work"}, r.dirs...) {
		if err := os.Mkdir(roots[0]+"/"+dir, 0o755); err != nil {
			return nil, err
		}
	}
	for _, file := range r.files {
		if err := os.WriteFile(roots[0]+"/"+file, nil, 0o644); err != nil {
			return nil, err
		}
	}
	for id, c := range newCallers(len(roots)) {
		a := &agent{
			python: python{c}, routine: r, peers: len(roots), id: id, root: roots[id],
			warm: make(chan struct{}), random: rand.New(rand.NewPCG(1, uint64(id))),
		}
		if err := os.Mkdir(a.ownDir(), 0o755); err != nil {
			return nil, err
		}
		agents = append(agents, a)
	}
	return agents, nil
}

func (a *agent) ownDir() string { return fmt.Sprint(a.root, "/work/", a.id) }

func (a *agent) logLine(n int) string {
	return fmt.Sprintf("%d %d %s\n", a.id, n, strings.Repeat("x", 100))
}

func (a *agent) task(n int) string { return fmt.Sprint(a.id, "-", n) }

// pause reports whether d has passed before the end of ctx.
func pause(ctx context.Context, d time.Duration) bool { return retry.Sleep(ctx, d) == nil }

// work makes steps until ctx ends. It finishes the step that it has begun.
func (a *agent) work(ctx context.Context) error {
	next := time.Now().Add(time.Duration(a.random.Int64N(int64(stepPeriod))))
	for pause(ctx, time.Until(next)) {
		start := time.Now()
		if err := a.step(); err != nil {
			return fmt.Errorf("agent %d: %w", a.id, err)
		}
		if next = next.Add(stepPeriod); next.Before(time.Now()) {
			next = time.Now()
		}
		if a.steps = append(a.steps, span{start, time.Now()}); len(a.steps) == warmUpSteps {
			close(a.warm)
		}
	}
	return nil
}

func (a *agent) step() error {
	for _, part := range a.routine.parts {
		if err := part(a, len(a.steps)); err != nil {
			return err
		}
	}
	return nil
}

func (a *agent) writeOwnFiles(n int) error {
	for i := range 3 {
		if err := a.writeText(fmt.Sprint(a.ownDir(), "/", n, "-", i), unix.O_TRUNC, strings.Repeat("y", 2000)); err != nil {
			return err
		}
	}
	return nil
}

func (a *agent) appendToLog(n int) error {
	return a.writeText(a.root+"/log", unix.O_APPEND, a.logLine(n))
}

func (a *agent) saveStatus(n int) error {
	temporary := fmt.Sprint(a.root, "/status/.", a.id)
	if err := a.writeText(temporary, unix.O_TRUNC, strconv.Itoa(n)); err != nil {
		return err
	}
	return a.rename(temporary, fmt.Sprint(a.root, "/status/", a.id))
}

// shuffled lists a directory in random order.
func (a *agent) shuffled(dir string) ([]string, error) {
	names, err := a.listDir(a.root + dir)
	a.random.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	return names, err
}

func (a *agent) readPeers(int) error {
	names, err := a.shuffled("/status")
	if err != nil {
		return err
	}
	if !slices.Contains(names, strconv.Itoa(a.id)) {
		return errors.New("its own status file is missing from the listing")
	}
	names = slices.DeleteFunc(names, func(name string) bool { return name[0] == '.' })
	for _, name := range names[:min(2, len(names))] {
		text, err := a.readText(a.root + "/status/" + name)
		if err != nil {
			return err
		}
		if _, err := strconv.Atoi(text); err != nil {
			return fmt.Errorf("the status file of agent %s contains %q", name, text)
		}
	}
	return nil
}

func (a *agent) addTask(n int) error {
	return a.writeText(a.root+"/queue/"+a.task(n), unix.O_TRUNC, "task")
}

func (a *agent) claimTask(int) error {
	names, err := a.shuffled("/queue")
	if err != nil {
		return err
	}
	for _, name := range names {
		err := a.rename(a.root+"/queue/"+name, a.root+"/done/"+name)
		if err == nil {
			a.claimed = append(a.claimed, name)
		}
		if !errors.Is(err, fs.ErrNotExist) { // otherwise another agent was faster
			return err
		}
	}
	return nil
}

// checkFleetLog fails unless the log has exactly one line for each step.
func checkFleetLog(agents []*agent) error {
	log, err := os.ReadFile(agents[0].root + "/log")
	if err != nil {
		return err
	}
	var want []string
	for _, a := range agents {
		for n := range a.steps {
			want = append(want, a.logLine(n))
		}
	}
	got := slices.Sorted(strings.Lines(string(log)))
	slices.Sort(want)
	if !slices.Equal(got, want) {
		return fmt.Errorf("the %d lines of the shared log are not the %d that were appended", len(got), len(want))
	}
	return nil
}

// checkFleetTasks fails unless each task is either still queued, or done and claimed by one agent.
func checkFleetTasks(agents []*agent) error {
	queued, queueErr := agents[0].listDir(agents[0].root + "/queue")
	done, doneErr := agents[0].listDir(agents[0].root + "/done")
	if err := errors.Join(queueErr, doneErr); err != nil {
		return err
	}
	var added, claimed []string
	for _, a := range agents {
		claimed = append(claimed, a.claimed...)
		for n := range a.steps {
			added = append(added, a.task(n))
		}
	}
	slices.Sort(claimed)
	for i := 1; i < len(claimed); i++ {
		if claimed[i] == claimed[i-1] {
			return fmt.Errorf("task %s was claimed twice", claimed[i])
		}
	}
	found := slices.Concat(queued, done)
	slices.Sort(added)
	slices.Sort(done)
	slices.Sort(found)
	if !slices.Equal(done, claimed) || !slices.Equal(found, added) {
		return fmt.Errorf("%d tasks were added and %d claimed, but %d are queued and %d done", len(added), len(claimed), len(queued), len(done))
	}
	return nil
}
