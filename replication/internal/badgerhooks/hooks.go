// Package badgerhooks has what the store needs from Badger, and Badger's API does not offer: control
// over compactions, a flush, and notice of damaged blocks.
//
// All of it relies on Badger's internals. DEPENDENCIES.md lists the assumptions, and each has a test here.
package badgerhooks

import (
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"time"

	badger "github.com/dgraph-io/badger/v4"
)

const (
	// flattenStepMessage is what Badger's Flatten, and nothing else, logs before each compaction.
	flattenStepMessage = "\n"
	// tableBuiltMessage is what each goroutine of a compaction logs before it writes a table. The last argument is the time for that table.
	tableBuiltMessage = "[%d] LOG Compact. Added %d keys. Skipped %d keys. Iteration took: %v"
)

// Decision tells Flatten how to go on.
type Decision int

// The decisions of Hooks.BeforeStep.
const (
	Step   Decision = iota // run the compaction that NextMerge describes
	Resume                 // return, and resume Badger's own compactions
	Halt                   // return, and never resume them; the database can only be closed
)

// Hooks is the badger.Logger of one database. It turns two of Badger's messages into calls, which may block.
type Hooks struct {
	Log        *slog.Logger             // gets the other messages
	BeforeStep func() Decision          // of Flatten
	AfterTable func(took time.Duration) // in each goroutine of any compaction

	ended chan error // of the running Flatten
}

// Flatten suspends Badger's own compactions, and merges all levels for as long as BeforeStep allows.
// It must not be called concurrently.
func (h *Hooks) Flatten(db *badger.DB) error {
	h.ended = make(chan error)
	go func() {
		var err error
		defer func() { h.ended <- err }() // also after Goexit
		err = db.Flatten(1)
	}()
	return <-h.ended
}

// Infof implements badger.Logger.
func (h *Hooks) Infof(format string, args ...any) {
	if format != flattenStepMessage {
		h.Log.Debug(line(format, args))
		return
	}
	switch h.BeforeStep() {
	case Resume:
		runtime.Goexit() // Badger resumes its compactions in a deferred call
	case Halt:
		h.ended <- nil
		select {}
	}
}

// Debugf implements badger.Logger.
func (h *Hooks) Debugf(format string, args ...any) {
	if format == tableBuiltMessage {
		took, _ := args[len(args)-1].(time.Duration)
		h.AfterTable(took)
	}
}

// Errorf implements badger.Logger.
func (h *Hooks) Errorf(format string, args ...any) { h.Log.Error(line(format, args)) }

// Warningf implements badger.Logger.
func (h *Hooks) Warningf(format string, args ...any) { h.Log.Warn(line(format, args)) }

func line(format string, args []any) string {
	return "badger: " + strings.TrimSpace(fmt.Sprintf(format, args...))
}
