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
	"agentdrive/internal/errs"
	"agentdrive/internal/manifest"
)

const pollInterval = 250 * time.Millisecond

// progress is what sandboxes, agents and functions report about a deployment.
type progress struct {
	Metadata object.Metadata
	Status   string
	Events   []object.Event
}

func (p *Project) plural() string {
	if p.Type == manifest.Sandbox {
		return "sandboxes"
	}
	return p.Type + "s"
}

func (p *Project) loadWorkload(m *manifest.Manifest, vars []manifest.Variable) error {
	p.image, p.vars = cmp.Or(m.Image, m.Runtime.Image), vars
	const needsBuild = "it applies only to a build, and image is set"
	if p.image != "" && m.Entrypoint.Prod != "" {
		m.Ignore("entrypoint.prod", needsBuild)
	}
	if p.image != "" && len(m.Build.Args) > 0 {
		m.Ignore("build.args", needsBuild)
	}
	switch m.Type {
	case manifest.Sandbox:
		return p.loadSandbox(m)
	case manifest.Job:
		return p.loadJob(m)
	}
	return p.loadServer(m)
}

func (p *Project) deployWorkload(ctx context.Context, c *plane.Client) (address string, err error) {
	var source *os.File
	if p.image == "" {
		// An unreadable file must not leave the resource waiting for its upload.
		if source, err = spool(zipSource(p.source, p.envFile, p.note, p.ignored...)); err != nil {
			return "", err
		}
		defer source.Close()
	}
	err = p.submit(ctx, c, source, http.MethodPut, "/"+p.plural()+"/"+p.Name)
	if errs.Is(err, errs.NotExist) {
		err = p.submit(ctx, c, source, http.MethodPost, "/"+p.plural())
	}
	if err != nil {
		return "", err
	}
	for printed := time.Unix(0, 0); ; time.Sleep(pollInterval) {
		var s progress
		err := c.Call(ctx, http.MethodGet, "/"+p.plural()+"/"+p.Name, nil, &s)
		if ctx.Err() != nil {
			return "", errs.E("", errs.Timeout, p.Type+" "+p.Name+" is not ready yet; its deployment continues", nil).
				WithHint("check `agentdrive " + p.Type + " list`")
		} else if err != nil {
			return "", err
		}
		if p.image == "" {
			printed = p.printBuildLog(ctx, c, printed)
		}
		switch s.Status {
		case "DEPLOYED":
			return s.Metadata.URL, nil
		case "FAILED", "TERMINATED", "DELETING", "DEACTIVATED":
			return "", p.failure(s)
		}
	}
}

func (p *Project) submit(ctx context.Context, c *plane.Client, source *os.File, method, path string) error {
	var body any = request[SandboxSpec]{object.Metadata{Name: p.Name}, p.Sandbox}
	if p.Server != nil {
		body = request[ServerSpec]{object.Metadata{Name: p.Name}, p.Server}
	} else if p.Job != nil {
		body = request[JobSpec]{object.Metadata{Name: p.Name}, p.Job}
	}
	var reply struct{ Spec struct{ Triggers []trigger } }
	defer func() {
		for _, t := range reply.Spec.Triggers {
			if secret := strings.Trim(t.Configuration.CallbackSecret, "*"); secret != "" {
				p.note("callback secret (shown only once): " + secret)
			}
		}
	}()
	if source == nil {
		return c.Call(ctx, method, path, body, &reply)
	}
	to, err := c.UploadURL(ctx, method, path, body, &reply)
	if err != nil {
		return err
	}
	p.note("uploading " + p.source)
	return c.Upload(ctx, to, "application/zip", io.NewSectionReader(source, 0, math.MaxInt64))
}

// printBuildLog prints the lines after a time, and returns that of the last one.
func (p *Project) printBuildLog(ctx context.Context, c *plane.Client, after time.Time) time.Time {
	query := url.Values{
		"resourceType": {p.plural()}, "type": {"build"}, "workloadIds": {p.Name},
		"limit": {"100000"}, "start": {after.UTC().Format(time.RFC3339Nano)},
	}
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

func (p *Project) failure(s progress) error {
	message := p.Type + " " + s.Metadata.Name + " has status " + s.Status
	for _, e := range slices.Backward(s.Events) {
		if e.Status == s.Status {
			message += ": " + e.Message
			break
		}
	}
	if p.Server != nil {
		message += "; see `agentdrive " + p.Type + " logs " + p.Name + "`"
	}
	return errs.E("", errs.Other, message, nil)
}
