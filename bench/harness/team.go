package harness

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// teamRoutine follows a shared log, counts under a lock, and waits for the results of other agents.
var teamRoutine = &routine{
	name: "team", dirs: []string{"results"}, files: []string{"log", "counter"},
	parts: []func(*agent, int) error{
		(*agent).appendToLog, (*agent).readEndOfLog, (*agent).incrementCounter, (*agent).publishResult, (*agent).pollForResult,
	},
	check: checkTeamCounter,
}

// logTail is how many bytes an agent reads from the end of the log.
const logTail = 2000

func (a *agent) readEndOfLog(int) error {
	return a.withFile(a.root+"/log", unix.O_RDONLY, func(d descriptor) error {
		size, err := d.seek(0, io.SeekEnd)
		if err != nil {
			return err
		}
		start, err := d.seek(max(size-logTail, 0), io.SeekStart)
		if err != nil {
			return err
		}
		text, err := d.readRest(start)
		if err == nil && (!strings.HasSuffix(text, "x\n") || strings.Contains(text, "\x00")) {
			return fmt.Errorf("the shared log ends with %q", text)
		}
		return err
	})
}

func (a *agent) incrementCounter(int) error {
	return a.withFile(a.root+"/counter", unix.O_RDWR, func(d descriptor) (err error) {
		if err := d.flock(unix.LOCK_EX); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, d.flock(unix.LOCK_UN)) }()
		text, err := d.readRest(0)
		if err != nil {
			return err
		}
		count, err := strconv.Atoi(cmp.Or(text, "0"))
		if err != nil {
			return fmt.Errorf("the counter contains %q", text)
		}
		if _, err := d.seek(0, io.SeekStart); err != nil {
			return err
		}
		return d.write([]byte(strconv.Itoa(count + 1)))
	})
}

func (a *agent) resultDir(id, n int) string { return fmt.Sprint(a.root, "/results/", id, "-", n) }

func (a *agent) publishResult(n int) error {
	dir := a.resultDir(a.id, n)
	if err := a.call("mkdir", dir, func() error { return unix.Mkdir(dir, 0o755) }); err != nil {
		return err
	}
	return a.writeText(dir+"/result", unix.O_TRUNC, "done")
}

// pollForResult looks once for the next agent's result of the same step, which exists about half of the time.
func (a *agent) pollForResult(n int) error {
	_, err := a.exists(a.resultDir((a.id+1)%a.peers, n) + "/result")
	return err
}

// checkTeamCounter fails unless the counter equals the number of steps.
func checkTeamCounter(agents []*agent) error {
	steps := 0
	for _, a := range agents {
		steps += len(a.steps)
	}
	text, err := os.ReadFile(agents[0].root + "/counter")
	if err == nil && string(text) != strconv.Itoa(steps) {
		return fmt.Errorf("the counter is %q after %d increments", text, steps)
	}
	return err
}
