package job

import (
	"strconv"
	"time"

	"agentdrive/controlplane/internal/ownfork"
)

// JobExecution is the public form of an execution.
type JobExecution struct {
	Metadata ExecutionMetadata `json:"metadata"`
	Spec     ExecutionSpec     `json:"spec"`
	Status   string            `json:"status" enum:"pending,running,cancelling,cancelled,failed,succeeded"`
	Stats    ExecutionStats    `json:"stats"`
	Tasks    []JobTask         `json:"tasks,omitempty"`
}

// ExecutionMetadata identifies an execution, or with Name one of its tasks.
type ExecutionMetadata struct {
	ID          string    `json:"id,omitempty"`
	Name        string    `json:"name,omitempty"`
	Job         string    `json:"job,omitempty"`
	Workspace   string    `json:"workspace,omitempty"`
	CreatedAt   time.Time `json:"createdAt"`
	StartedAt   time.Time `json:"startedAt,omitzero"`
	CompletedAt time.Time `json:"completedAt,omitzero"`
}

// ExecutionSpec shows the settings in effect.
type ExecutionSpec struct {
	Parallelism    int               `json:"parallelism"`
	Timeout        int               `json:"timeout"`
	MemoryOverride int               `json:"memoryOverride,omitempty"`
	EnvOverride    map[string]string `json:"envOverride,omitempty" doc:"Values are masked"`
	Tasks          []TaskName        `json:"tasks"`
}

// TaskName identifies a task. Clients count these in lists of executions.
type TaskName struct {
	Metadata struct {
		Name string `json:"name"`
	} `json:"metadata"`
}

// ExecutionStats counts tasks, and in Retried their retries.
type ExecutionStats struct {
	Total     int `json:"total"`
	Running   int `json:"running"`
	Success   int `json:"success"`
	Failure   int `json:"failure"`
	Cancelled int `json:"cancelled"`
	Retried   int `json:"retried"`
}

// JobTask is the public form of a task.
type JobTask struct {
	Metadata   ExecutionMetadata   `json:"metadata"`
	Status     string              `json:"status"`
	Conditions []TaskCondition     `json:"conditions,omitempty"`
	Forks      []ownfork.ForkMount `json:"forks,omitempty" doc:"The forks of drives of the latest attempt"`
}

// TaskCondition says why the latest attempt did not succeed.
type TaskCondition struct {
	Reason  string `json:"reason"`
	Message string `json:"message"`
}

func renderExecution(e *execution, tasks []taskState) JobExecution {
	b := e.Spec
	out := JobExecution{
		Metadata: ExecutionMetadata{
			ID: e.Name, Job: b.Job.Name, Workspace: b.Job.Workspace, CreatedAt: e.Meta.CreatedAt,
			StartedAt: e.Status.Started, CompletedAt: e.Status.Completed,
		},
		Spec:   ExecutionSpec{Parallelism: b.Template.Concurrency, Timeout: b.Template.Timeout, MemoryOverride: b.Memory, EnvOverride: map[string]string{}},
		Status: e.Phase, Stats: e.Status.Stats,
	}
	out.Stats.Total, out.Spec.Tasks = len(b.Inputs), make([]TaskName, len(b.Inputs))
	for i := range out.Spec.Tasks {
		out.Spec.Tasks[i].Metadata.Name = "task" + strconv.Itoa(i)
	}
	if b.Cancelled && !finished(e.Phase) {
		out.Status = cancelling
	}
	for _, v := range b.Envs {
		out.Spec.EnvOverride[v.Name] = "***"
	}
	for i, t := range tasks {
		shown := JobTask{
			Status: t.Phase, Forks: t.Forks, Metadata: ExecutionMetadata{
				Name: out.Spec.Tasks[i].Metadata.Name, CreatedAt: e.Meta.CreatedAt, StartedAt: t.Started, CompletedAt: t.Completed,
			},
		}
		if e.Phase == cancelled && t.Phase == pending {
			shown.Status = cancelled
		}
		if t.Message != "" {
			shown.Conditions = []TaskCondition{{t.Outcome, t.Message}}
		}
		out.Tasks = append(out.Tasks, shown)
	}
	return out
}
