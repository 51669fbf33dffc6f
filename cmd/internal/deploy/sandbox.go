package deploy

import (
	"cmp"
	"context"
	"io"
	"math"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/object"
	"agentdrive/controlplane/sandbox"
	"agentdrive/internal/errs"
	"agentdrive/internal/manifest"
)

const (
	pollInterval     = 250 * time.Millisecond
	defaultMemoryMiB = 4096
)

// SandboxSpec is the API's spec of a sandbox. An update keeps what it omits, so
// empty lists and defaults are sent: removing a key must take effect.
type SandboxSpec struct {
	Region  string `json:"region,omitempty"`
	Runtime struct {
		Image        string              `json:"image,omitempty"` // "" builds the directory
		Memory       uint64              `json:"memory"`
		TTL          string              `json:"ttl,omitempty"`
		Expires      string              `json:"expires,omitempty"`
		Envs         []manifest.Variable `json:"envs"`
		Ports        []manifest.Port     `json:"ports"`
		GraceSeconds int                 `json:"terminationGracePeriodSeconds"`
	} `json:"runtime"`
	Volumes []manifest.Volume `json:"volumes"`
}

func (p *Project) loadSandbox(m *manifest.Manifest, vars []manifest.Variable) error {
	memory, err := m.MiB("runtime.memory", m.Runtime.Memory)
	if err != nil {
		return err
	}
	p.Sandbox = &SandboxSpec{Region: m.Region, Volumes: append([]manifest.Volume{}, m.Volumes...)}
	r := &p.Sandbox.Runtime
	r.Image, r.Memory, r.Envs = cmp.Or(m.Image, m.Runtime.Image), cmp.Or(memory, defaultMemoryMiB), vars
	r.TTL, r.Expires, r.GraceSeconds = m.Runtime.TTL.String(), m.Runtime.Expires.String(), m.Runtime.TerminationGracePeriodSeconds
	r.Ports = append([]manifest.Port{}, m.Runtime.Ports...)
	for i, port := range r.Ports {
		r.Ports[i].Protocol = strings.ToUpper(port.Protocol)
	}
	const needsBuild = "applies only to a build; remove it, or remove image"
	switch {
	case r.Image != "" && m.Entrypoint.Prod != "":
		return m.Errorf("entrypoint.prod", needsBuild)
	case r.Image != "" && len(m.Build.Args) > 0:
		return m.Errorf("build.args", needsBuild)
	}
	return nil
}

func (p *Project) deploySandbox(ctx context.Context, c *plane.Client) (address string, err error) {
	var source *os.File
	if p.Sandbox.Runtime.Image == "" {
		// An unreadable file must not leave the sandbox waiting for its upload.
		if source, err = spool(zipSource(p.source, p.envFile)); err != nil {
			return "", err
		}
		defer source.Close()
	}
	err = p.submitSandbox(ctx, c, source, http.MethodPut, "/sandboxes/"+p.Name)
	if errs.Is(err, errs.NotExist) {
		err = p.submitSandbox(ctx, c, source, http.MethodPost, "/sandboxes")
	}
	if err != nil {
		return "", err
	}
	for printed := time.Unix(0, 0); ; time.Sleep(pollInterval) {
		var s sandbox.Sandbox
		if err := c.Call(ctx, http.MethodGet, "/sandboxes/"+p.Name, nil, &s); ctx.Err() != nil {
			return "", errs.E("", errs.Timeout, "sandbox "+p.Name+" is not ready yet; its deployment continues", nil).WithHint("check `agentdrive sandbox list`")
		} else if err != nil {
			return "", err
		}
		if p.Sandbox.Runtime.Image == "" {
			printed = p.printBuildLog(ctx, c, printed)
		}
		switch s.Status {
		case sandbox.Deployed:
			return s.Metadata.URL, nil
		case sandbox.Failed, sandbox.Terminated, sandbox.Deleting:
			return "", sandboxFailure(s)
		}
	}
}

func (p *Project) submitSandbox(ctx context.Context, c *plane.Client, source *os.File, method, path string) error {
	body := request[SandboxSpec]{object.Metadata{Name: p.Name}, p.Sandbox}
	if source == nil {
		return c.Call(ctx, method, path, body, nil)
	}
	to, err := c.UploadURL(ctx, method, path, body)
	if err != nil {
		return err
	}
	p.note("uploading " + p.source)
	return c.Upload(ctx, to, "application/zip", io.NewSectionReader(source, 0, math.MaxInt64))
}

// printBuildLog prints the lines after a time, and returns that of the last one.
func (p *Project) printBuildLog(ctx context.Context, c *plane.Client, after time.Time) time.Time {
	query := url.Values{"resourceType": {"sandboxes"}, "workloadIds": {p.Name}, "limit": {"100000"}, "start": {after.UTC().Format(time.RFC3339Nano)}}
	var pages map[string]struct {
		Logs []struct {
			Timestamp time.Time
			Message   string
		}
	}
	if err := c.Call(ctx, http.MethodGet, "/observability/logs?"+query.Encode(), nil, &pages); err != nil {
		p.note("warning: cannot read the build log: " + err.Error())
	}
	for _, line := range slices.Backward(pages[p.Name].Logs) {
		if line.Timestamp.After(after) {
			after = line.Timestamp
			p.note(line.Message)
		}
	}
	return after
}

func sandboxFailure(s sandbox.Sandbox) error {
	message := "sandbox " + s.Metadata.Name + " has status " + s.Status
	for _, e := range slices.Backward(s.Events) {
		if e.Status == s.Status {
			message += ": " + e.Message
			break
		}
	}
	return errs.E("", errs.Other, message, nil)
}
