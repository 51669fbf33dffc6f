// Package meter shows a command's progress on a terminal.
package meter

import (
	"fmt"
	"time"

	"github.com/dustin/go-humanize"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/internal/errs"
)

// Bytes returns a function that prints its argument every five seconds.
func Bytes(a *cli.App, verb string) func(bytes uint64) {
	last := time.Now()
	return func(bytes uint64) {
		if time.Since(last) >= 5*time.Second {
			last = time.Now()
			a.Note("%s %s", verb, humanize.IBytes(bytes))
		}
	}
}

// EraseLine moves a terminal's cursor to the start of its line, and clears the line.
const EraseLine = "\r\x1b[K"

// Erase removes the progress line, if one may be shown.
func Erase(a *cli.App) {
	if a.Terminal && !a.JSON {
		fmt.Fprint(a.Stderr, EraseLine)
	}
}

// FileErrors returns a function that prints the error of one file in place of the progress line.
func FileErrors(a *cli.App) func(path string, err error) {
	return func(path string, err error) {
		Erase(a)
		cli.PrintError(a.Stderr, errs.E("", errs.Other, display.QuotePath(path), err), a.JSON)
	}
}

// Text leaves out a total that is not known yet.
func Text(done, total int64, elapsed time.Duration) string {
	text := display.Size(uint64(done))
	if total > 0 {
		text += fmt.Sprintf(" of %s (%d %%)", display.Size(uint64(total)), min(100*done/total, 100))
	}
	return fmt.Sprintf("%s, %s/s", text, display.Size(uint64(float64(done)/elapsed.Seconds())))
}

// Wait shows on a terminal that something is going on, until the returned
// function is called.
func Wait(a *cli.App, d cluster.Dir, what string) (done func()) {
	if !a.Terminal || a.JSON {
		return func() {}
	}
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		tick := time.NewTicker(time.Second)
		defer tick.Stop()
		for begin := time.Now(); ; {
			select {
			case <-stop:
				fmt.Fprint(a.Stderr, "\r\033[K")
				return
			case now := <-tick.C:
				fmt.Fprintf(a.Stderr, "\r\033[K%s ... %ds (logs in %s)", what, int(now.Sub(begin).Seconds()), d.Logs())
			}
		}
	}()
	return func() { close(stop); <-stopped }
}
