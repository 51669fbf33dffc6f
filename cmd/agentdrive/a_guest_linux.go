package main

// This file has the first name so that these are the program's first imports, which package skipinit needs.

import (
	"os"

	_ "agentdrive/cmd/agentdrive/internal/skipinit"
	"agentdrive/cmd/internal/guestmain"
)

// isGuest also gives this package the initializer at which skipinit stops.
var isGuest = guestmain.Selected

// runIfGuest does not return in the first process of a sandbox.
func runIfGuest() {
	if isGuest {
		os.Exit(guestmain.Main(version))
	}
}
