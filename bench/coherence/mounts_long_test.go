//go:build long

package coherence

import (
	"testing"
	"time"
)

// Files and directories have many writers, each with few calls between those of the others.
// Checking such a history can take minutes.
func TestEightMounts(t *testing.T) {
	needProgram(t)
	history(t, demo(t, 1), 8, Plan{For: 8 * time.Second})
}
