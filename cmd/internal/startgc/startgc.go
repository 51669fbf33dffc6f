// Package startgc spares short commands the garbage collector. Package main imports it for that effect.
//
// The libraries allocate 5 MiB while they initialize, and Go collects for the first time at 4 MiB. That would be a
// third of the processor time of a command like `drive fork`. So the heap may grow further during the first second.
//
// Go initializes packages in the order of their paths, as far as their imports allow. This package must
// therefore import only the standard library, so that it comes before the other libraries.
package startgc

import (
	"os"
	"runtime/debug"
	"time"
)

// startPercent moves the first collection to 12 MiB.
const startPercent = 300

func init() {
	if os.Getenv("GOGC") != "" {
		return
	}
	usual := debug.SetGCPercent(startPercent)
	time.AfterFunc(time.Second, func() {
		if current := debug.SetGCPercent(usual); current != startPercent { // procs.PaceCollector has taken over
			debug.SetGCPercent(current)
		}
	})
}
