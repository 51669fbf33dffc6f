package deploy

import "agentdrive/internal/manifest"

// JobSpec is the API's spec of a job. Omitted fields get the server's defaults.
type JobSpec struct {
	Region  string `json:"region,omitempty"`
	Runtime struct {
		Image              string              `json:"image,omitempty"`
		Memory             uint64              `json:"memory,omitempty"`
		Timeout            int                 `json:"timeout,omitempty"` // seconds
		MaxRetries         int                 `json:"maxRetries,omitempty"`
		MaxConcurrentTasks int                 `json:"maxConcurrentTasks,omitempty"`
		Envs               []manifest.Variable `json:"envs,omitempty"`
	} `json:"runtime"`
	Volumes  []manifest.Volume `json:"volumes,omitempty"`
	Drives   []manifest.Drive  `json:"drives,omitempty"`
	Triggers []jobTrigger      `json:"triggers,omitempty"`
	Policies []string          `json:"policies,omitzero"`
}

type jobTrigger struct {
	ID            string `json:"id,omitempty"`
	Type          string `json:"type"`
	Enabled       *bool  `json:"enabled,omitempty"`
	Configuration struct {
		Schedule  string           `json:"schedule,omitempty"`
		Tasks     []map[string]any `json:"tasks,omitempty"`
		Drive     string           `json:"drive,omitempty"`
		DrivePath string           `json:"drivePath,omitempty"`
	} `json:"configuration"`
}

func (p *Project) loadJob(m *manifest.Manifest) (err error) {
	p.Job = &JobSpec{Region: m.Region, Volumes: m.Volumes, Drives: m.Drives, Policies: m.Policies}
	for _, in := range m.Triggers {
		t := jobTrigger{ID: in.ID, Type: in.Type, Enabled: in.Enabled}
		t.Configuration.Schedule, t.Configuration.Tasks = in.Configuration.Schedule, in.Configuration.Tasks
		t.Configuration.Drive, t.Configuration.DrivePath = in.Configuration.Drive, in.Configuration.DrivePath
		p.Job.Triggers = append(p.Job.Triggers, t)
	}
	r := &p.Job.Runtime
	r.Image, r.Envs, r.MaxRetries, r.MaxConcurrentTasks = p.image, p.vars, m.Runtime.MaxRetries, m.Runtime.MaxConcurrentTasks
	if r.Timeout, err = m.Seconds("runtime.timeout", m.Runtime.Timeout); err != nil {
		return err
	}
	r.Memory, err = m.MiB("runtime.memory", m.Runtime.Memory)
	return err
}
