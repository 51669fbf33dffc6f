//go:build long

package scenes

import "testing"

func TestWALUnderManyFaults(t *testing.T) { playWALFaults(t, 200) }
