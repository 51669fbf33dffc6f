//go:build linux && (amd64 || arm64) && gc && !go1.27

package skipinit

import (
	"os"
	_ "unsafe" // for go:linkname
)

// task is runtime.initTask, the initialization of one package. Before you raise the Go release
// above, compare task and module with the runtime, and run TestGuestInitializesOnlyItsImports.
type task struct {
	state uint32
	_     uint32  // number of functions
	first uintptr // address of the first function
}

const done = 2 // a task's state

// module is the program's runtime.moduledata.
//
//go:linkname module runtime.lastmoduledatap
var module *struct {
	_     [59]uintptr
	tasks []*task // inittasks
}

//go:linkname guestTask agentdrive/cmd/internal/guestmain..inittask
var guestTask task

// init runs early, because Go initializes the first package by name whose imports are ready.
//
// The linker places a package's code after that of its imports, so guestmain needs nothing between its own
// code and that of main. That is all the rest, provided that main imports guestmain first.
func init() {
	if len(os.Args) != 2 || os.Args[1] != "guest" { // as guestmain.Selected, which is not set yet
		return
	}
	mainTask := module.tasks[len(module.tasks)-1]
	for _, t := range module.tasks {
		if guestTask.first < t.first && t.first < mainTask.first {
			t.state = done
		}
	}
}
