package root

import (
	"os"
	"runtime/debug"
	"syscall"
)

// crashWithSignal makes a panic or a fatal error of the runtime end this process with SIGABRT. Go's exit
// code for them is 2, which means a usage error here, and which supervisors therefore do not restart.
// An operator who sets GOTRACEBACK=crash gets core files; otherwise there are none, because they hold keys.
func crashWithSignal() {
	debug.SetTraceback("crash")
	var core syscall.Rlimit
	if os.Getenv("GOTRACEBACK") != "crash" && syscall.Getrlimit(syscall.RLIMIT_CORE, &core) == nil {
		core.Cur = min(1, core.Max)                       // unlike 0, a limit of 1 also holds for a core_pattern that is a pipe
		_ = syscall.Setrlimit(syscall.RLIMIT_CORE, &core) // a soft limit within the hard one is always accepted
	}
}
