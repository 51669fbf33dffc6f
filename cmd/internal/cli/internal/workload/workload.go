// Package workload has the commands and records that sandboxes, agents, functions, jobs and models share.
package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/plane"
)

// Kind is "agent" or "function"; both have the same commands.
type Kind string

type servingOptions struct {
	dataDir, method, path, body string
	lines                       int
}

// Commands returns the commands that list, show, delete and call workloads of this kind.
func (k Kind) Commands(in *cli.Input) []*cli.Command {
	o, kind := new(servingOptions), string(k)
	name := []cli.Arg{{Name: "NAME", Help: kind + " name"}}
	flags := []cli.Flag{in.DataFlag(), in.TimeoutFlag("the control plane")}
	return []*cli.Command{
		{Name: kind + " list", Run: k.list, Flags: flags, Summary: "list " + kind + "s"},
		{Name: kind + " get", Run: k.get, Args: name, Flags: flags, Summary: "show the " + kind + "'s status, settings and events"},
		{
			Name: kind + " logs", Run: k.logs(o), Args: name, Summary: "print the " + kind + "'s output and latest build log",
			Flags: append([]cli.Flag{{
				Name: "lines", Short: "n", To: cli.IntVar(&o.lines), Value: "N", Default: "1000", NoEnv: true, Help: "number of lines",
			}}, flags...),
		},
		{Name: kind + " delete", Run: k.delete, Args: name, Flags: flags, Summary: "delete the " + kind + " and its logs"},
		k.RunCommand(in),
	}
}

// RunCommand also serves models.
func (k Kind) RunCommand(in *cli.Input) *cli.Command {
	o, kind := new(servingOptions), string(k)
	name := []cli.Arg{{Name: "NAME", Help: kind + " name"}}
	timeout := in.TimeoutFlag("the response")
	timeout.Default = "15m"
	return &cli.Command{
		Name: "run " + kind, Run: k.run(o), Args: name, Summary: "send a request to a deployed " + kind,
		Help: "Prints the response body as it arrives, and fails unless the status is 2xx. Unlike in other commands, --data is the request body.",
		Flags: []cli.Flag{
			{Name: "data", Short: "d", To: cli.StringVar(&o.body), Value: "JSON", NoEnv: true, Help: "request body"},
			{
				Name: "path", To: cli.StringVar(&o.path), Value: "PATH",
				Default: map[Kind]string{"agent": "/", "function": "/mcp", "model": "/"}[k], NoEnv: true, Help: "request path",
			},
			{Name: "method", To: cli.StringVar(&o.method), Value: "METHOD", Default: http.MethodPost, NoEnv: true, Help: "HTTP method"},
			{Name: "data-dir", To: cli.StringVar(&o.dataDir), Value: "DIR", NoEnv: true, Help: "data directory (default: $AGENTDRIVE_DATA, or ./data)"},
			timeout,
		},
	}
}

func (k Kind) plural() string { return string(k) + "s" }

// Path is the API's path of the workload that the first argument names.
func (k Kind) Path(in *cli.Input) string {
	return "/" + k.plural() + "/" + url.PathEscape(in.Args[0])
}

func (k Kind) list(ctx context.Context, a *cli.App, in *cli.Input) error {
	return List(ctx, a, in, string(k), k.plural())
}

func (k Kind) get(ctx context.Context, a *cli.App, in *cli.Input) error {
	return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		var resource json.RawMessage
		if err := c.Call(ctx, http.MethodGet, k.Path(in), nil, &resource); err != nil {
			return err
		}
		text, err := json.MarshalIndent(resource, "", "  ")
		if err != nil {
			return err
		}
		return a.Result(resource, "%s", text)
	})
}

func (k Kind) delete(ctx context.Context, a *cli.App, in *cli.Input) error {
	return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		if err := c.Call(ctx, http.MethodDelete, k.Path(in), nil, nil); err != nil {
			return err
		}
		return a.Result(map[string]string{"deleted": in.Args[0]}, "%s %s deleted", k, in.Args[0])
	})
}

func (k Kind) logs(o *servingOptions) cli.RunFunc {
	return func(ctx context.Context, a *cli.App, in *cli.Input) error {
		return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
			var pages map[string]struct {
				Logs []struct {
					Timestamp string `json:"timestamp"`
					Message   string `json:"message"`
				} `json:"logs"`
			}
			query := url.Values{"resourceType": {k.plural()}, "workloadIds": in.Args, "limit": {strconv.Itoa(o.lines)}}
			if err := c.Call(ctx, http.MethodGet, "/observability/logs?"+query.Encode(), nil, &pages); err != nil {
				return err
			}
			page := pages[in.Args[0]]
			slices.Reverse(page.Logs)
			var lines []string
			for _, line := range page.Logs {
				lines = append(lines, fmt.Sprintf("%.19sZ %s", line.Timestamp, line.Message))
			}
			return a.Result(page, "%s", strings.Join(lines, "\n"))
		})
	}
}

// CheckRequest is for the commands whose --data is the request body. It also finds their
// data directory.
func CheckRequest(a *cli.App, in *cli.Input, body, dataDir string) error {
	if err := CheckJSON(body); body != "" && err != nil {
		return cli.Usage("--data is not valid JSON: %v", err).WithHint("name the data directory with --data-dir")
	}
	in.Data = cmp.Or(dataDir, cli.LookupEnv(a.Env, cli.DataVariable), cli.DefaultData)
	return nil
}

func (k Kind) run(o *servingOptions) cli.RunFunc {
	return func(ctx context.Context, a *cli.App, in *cli.Input) error {
		if err := CheckRequest(a, in, o.body, o.dataDir); err != nil {
			return err
		}
		return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
			return c.Invoke(ctx, strings.ToUpper(o.method), k.Path(in)+"/"+strings.TrimPrefix(o.path, "/"), o.body, a.Stdout)
		})
	}
}

// CheckJSON says where a text is not JSON.
func CheckJSON(text string) error {
	err := json.Unmarshal([]byte(text), new(json.RawMessage))
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		before := text[:max(syntax.Offset-1, 0)]
		return fmt.Errorf("line %d, column %d: %w", 1+strings.Count(before, "\n"), len(before)-strings.LastIndex(before, "\n"), err)
	}
	return err
}
