// Package jobcmd has the commands that start, inspect and cancel jobs.
package jobcmd

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/workload"
	"agentdrive/cmd/internal/plane"
	"agentdrive/internal/errs"
)

// jobKind shares list, get, logs and delete with agents.
const jobKind = workload.Kind("job")

type jobOptions struct {
	body, file, dataDir string
	detach              bool
}

// Commands returns the commands of this group, with their flags bound to in.
func Commands(in *cli.Input) []*cli.Command {
	o := new(jobOptions)
	name, flags := cli.Arg{Name: "NAME", Help: "job name"}, []cli.Flag{in.DataFlag(), in.TimeoutFlag("the control plane")}
	timeout := in.TimeoutFlag("the execution")
	timeout.Default = "1h"
	shared := slices.DeleteFunc(jobKind.Commands(in), func(c *cli.Command) bool {
		return !slices.Contains([]string{"job list", "job get", "job logs", "job delete"}, c.Name)
	})
	return append(shared, []*cli.Command{
		{Name: "job executions", Run: listExecutions, Args: []cli.Arg{name}, Flags: flags, Summary: "list the job's executions, newest first"},
		{Name: "job cancel", Run: cancelExecution, Args: []cli.Arg{name, {Name: "EXECUTION", Help: "execution ID"}}, Flags: flags, Summary: "cancel an execution"},
		{
			Name: "run job", Run: o.runJob, Args: []cli.Arg{name}, Summary: "start an execution of a deployed job",
			Help: "Waits for the execution, and fails unless every task succeeds. Unlike in other commands, --data is the request body.",
			Flags: []cli.Flag{
				{Name: "data", Short: "d", To: cli.StringVar(&o.body), Value: "JSON", NoEnv: true, Help: `request body, such as {"tasks": [{"n": 1}]}`},
				{Name: "file", To: cli.StringVar(&o.file), Value: "FILE", NoEnv: true, Help: "read the request body from this JSON file"},
				{Name: "detach", To: cli.BoolVar(&o.detach), NoEnv: true, Help: "print the execution's ID without waiting"},
				{Name: "data-dir", To: cli.StringVar(&o.dataDir), Value: "DIR", NoEnv: true, Help: "data directory (default: $AGENTDRIVE_DATA, or ./data)"},
				timeout,
			},
		},
	}...)
}

type executionInfo struct {
	Metadata struct {
		ID        string    `json:"id"`
		CreatedAt time.Time `json:"createdAt"`
	} `json:"metadata"`
	Status string         `json:"status"`
	Stats  map[string]int `json:"stats"`
}

type executionWithTasks struct {
	executionInfo
	Tasks []struct {
		Metadata   struct{ Name string }
		Status     string
		Conditions []struct{ Message string }
	}
}

// firstFailure names the reason of a failed task, which the log of a large job may no longer have.
func (e executionWithTasks) firstFailure() string {
	for _, t := range e.Tasks {
		if t.Status == "failed" && len(t.Conditions) > 0 {
			return fmt.Sprintf(" (%s: %s)", t.Metadata.Name, t.Conditions[0].Message)
		}
	}
	return ""
}

func (e executionInfo) String() string {
	return fmt.Sprintf("execution %s %s: %d of %d tasks succeeded, %d failed",
		e.Metadata.ID, e.Status, e.Stats["success"], e.Stats["total"], e.Stats["failure"])
}

func listExecutions(ctx context.Context, a *cli.App, in *cli.Input) error {
	return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		var page struct{ Data []executionInfo } // one page holds all that are retained
		if err := c.Call(ctx, http.MethodGet, jobKind.Path(in)+"/executions?limit=200", nil, &page); err != nil {
			return err
		}
		var lines []string
		for _, e := range page.Data {
			lines = append(lines, e.Metadata.CreatedAt.Format(time.RFC3339)+" "+e.String())
		}
		return a.Result(map[string][]executionInfo{"executions": page.Data}, "%s", strings.Join(lines, "\n"))
	})
}

func cancelExecution(ctx context.Context, a *cli.App, in *cli.Input) error {
	return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		var e executionInfo
		if err := c.Call(ctx, http.MethodDelete, jobKind.Path(in)+"/executions/"+url.PathEscape(in.Args[1]), nil, &e); err != nil {
			return err
		}
		return a.Result(e, "%s", e)
	})
}

func (o *jobOptions) readFile() error {
	if o.file == "" {
		return nil
	}
	if o.body != "" {
		return cli.Usage("give either --data or --file, not both")
	}
	text, err := os.ReadFile(o.file)
	if err != nil {
		return cli.Usage("--file: %v", err)
	}
	o.body = strings.TrimPrefix(string(text), "\ufeff")
	if err := workload.CheckJSON(o.body); err != nil {
		return cli.Usage("%s is not valid JSON: %v", o.file, err)
	}
	return nil
}

func (o *jobOptions) runJob(ctx context.Context, a *cli.App, in *cli.Input) error {
	if err := o.readFile(); err != nil {
		return err
	}
	if err := workload.CheckRequest(a, in, o.body, o.dataDir); err != nil {
		return err
	}
	return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		var created struct {
			ID string `json:"executionId"`
		}
		if err := c.Call(ctx, http.MethodPost, jobKind.Path(in)+"/executions", json.RawMessage(cmp.Or(o.body, "{}")), &created); err != nil {
			return err
		}
		if o.detach {
			return a.Result(created, "%s", created.ID)
		}
		a.Note("started execution %s", created.ID)
		for ; ; time.Sleep(500 * time.Millisecond) {
			var e executionWithTasks
			switch err := c.Call(ctx, http.MethodGet, jobKind.Path(in)+"/executions/"+created.ID, nil, &e); {
			case e.Status == "succeeded":
				return a.Result(e.executionInfo, "%s", e)
			case e.Status == "failed" || e.Status == "cancelled":
				return fmt.Errorf("%s%s; see `agentdrive job logs %s`", e, e.firstFailure(), in.Args[0])
			case ctx.Err() != nil:
				return errs.E("", errs.Timeout, "stopped waiting; execution "+created.ID+" continues", nil).
					WithHint("check `agentdrive job executions " + in.Args[0] + "`")
			case err != nil && !errs.Is(err, errs.Unavailable):
				return err
			}
		}
	})
}
