package platform

import (
	"testing"

	"agentdrive/controlplane/internal/recordcache"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/kernel/recordstest"
)

func TestCachedRecords(t *testing.T) { recordstest.Run(t, recordcache.New(kernel.NewMemory())) }
