package main

import (
	"os"

	"agentdrive/internal/daemon/ioflusher"
)

// markFlusher may execute the program again. The writeback of a volume passes through
// its daemon and through servers, which may be on the same host. With one node they
// run inside up.
func markFlusher() {
	if len(os.Args) < 2 {
		return
	}
	switch os.Args[1] {
	case "volume-daemon", "metaserver", "chunkserver", "up":
		ioflusher.Restart(true)
	case "controlplane": // a child of up; its sandboxes must not inherit the state
		ioflusher.Restart(false)
	}
}
