package jobcmd

import (
	"encoding/json"
	"testing"
)

func TestFailedExecutionNamesAReason(t *testing.T) {
	var e executionWithTasks
	err := json.Unmarshal([]byte(`{"status": "failed", "tasks": [
		{"metadata": {"name": "task0"}, "status": "succeeded"},
		{"metadata": {"name": "task1"}, "status": "failed", "conditions": [{"reason": "failed", "message": "cannot start: no image"}]}]}`), &e)
	if got := e.firstFailure(); got != " (task1: cannot start: no image)" || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
}
