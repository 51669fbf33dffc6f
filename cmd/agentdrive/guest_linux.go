package main

import (
	_ "embed"
	"os"
	"syscall"

	"agentdrive/cmd/internal/guestmain"
	"agentdrive/internal/guestfile"
)

// guestProgram is the compressed first process of sandboxes. The file in the source tree is empty, so
// that a plain `go build` never embeds an outdated program; scripts/build puts the real one in its place.
//
//go:embed guest.gz
var guestProgram string

// runIfGuest does not return in the first process of a sandbox.
func runIfGuest() {
	if !guestmain.Selected(os.Args) {
		return
	}
	// An upgrade executes this program, which passes the sandbox on to its smaller guest.
	if self, err := os.Executable(); err == nil && guestProgram != "" {
		if small, ok := guestfile.Find(self); ok {
			_ = syscall.Exec(small, os.Args, os.Environ()) // after a failure, this program serves the sandbox
		}
	}
	os.Exit(guestmain.Main(version))
}
