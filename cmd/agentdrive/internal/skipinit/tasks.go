//go:build linux && (amd64 || arm64) && gc && !go1.27

package skipinit

import (
	"os"
	"slices"
	"unsafe"
)

// task is runtime.initTask, the initialization of one package. Before you raise the Go release
// above, compare task and moduleData with the runtime, and run TestGuestInitializesOnlyItsImports.
type task struct {
	state     uint32
	functions uint32
	first     uintptr // address of the first function
}

const done = 2 // a task's state

// moduleData is the start of runtime.moduledata.
type moduleData struct {
	_         [54]uintptr
	plugin    [5]uintptr // pluginpath and pkghashes
	tasks     []*task    // inittasks
	libraries [5]uintptr // modulename and modulehashes
	hasMain   uint8
}

//go:linkname module runtime.lastmoduledatap
var module *moduleData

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
	if areNeighbors(firstMarker, secondMarker) {
		module.skipAfter(&guestTask)
	}
}

// The markers are neighbors unless the linker has reordered the code, as -randlayout does.
func firstMarker()  {}
func secondMarker() {}

func areNeighbors(first, second func()) bool {
	const maxMarkerSize = 256 // with instrumentation
	address := func(f func()) uintptr { return **(**uintptr)(unsafe.Pointer(&f)) }
	return address(second)-address(first) <= maxMarkerSize
}

// skipAfter does nothing unless the program is laid out as expected. A patch release of Go can move
// the fields, and -linkshared divides the tasks among modules.
func (m *moduleData) skipAfter(guest *task) {
	var empty [5]uintptr
	if m.plugin != empty || m.libraries != empty || m.hasMain != 1 || len(m.tasks) != cap(m.tasks) || !slices.Contains(m.tasks, guest) {
		return
	}
	mainTask := m.tasks[len(m.tasks)-1]
	if slices.ContainsFunc(m.tasks, func(t *task) bool { return t.state > done || t.functions == 0 }) {
		return
	}
	for _, t := range m.tasks {
		if guest.first < t.first && t.first < mainTask.first { // the FIPS packages come after main
			t.state = done
		}
	}
}
