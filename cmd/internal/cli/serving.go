package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"agentdrive/cmd/internal/plane"
)

// servedKind is "agent" or "function"; both have the same commands.
type servedKind string

type servingOptions struct {
	dataDir, method, path, body string
	lines                       int
}

func (k servedKind) commands(in *Input) []*Command {
	o, kind := new(servingOptions), string(k)
	name := []Arg{{Name: "NAME", Help: kind + " name"}}
	flags := []Flag{in.dataFlag(), in.timeoutFlag("the control plane")}
	return []*Command{
		{Name: kind + " list", Run: k.list, Flags: flags, Summary: "list " + kind + "s"},
		{Name: kind + " get", Run: k.get, Args: name, Flags: flags, Summary: "show the " + kind + "'s status, settings and events"},
		{
			Name: kind + " logs", Run: k.logs(o), Args: name, Summary: "print the " + kind + "'s output and latest build log",
			Flags: append([]Flag{{
				Name: "lines", Short: "n", To: intVar(&o.lines), Value: "N", Default: "1000", NoEnv: true, Help: "number of lines",
			}}, flags...),
		},
		{Name: kind + " delete", Run: k.delete, Args: name, Flags: flags, Summary: "delete the " + kind + " and its logs"},
		k.runCommand(in),
	}
}

// runCommand also serves models.
func (k servedKind) runCommand(in *Input) *Command {
	o, kind := new(servingOptions), string(k)
	name := []Arg{{Name: "NAME", Help: kind + " name"}}
	timeout := in.timeoutFlag("the response")
	timeout.Default = "15m"
	return &Command{
		Name: "run " + kind, Run: k.run(o), Args: name, Summary: "send a request to a deployed " + kind,
		Help: "Prints the response body as it arrives, and fails unless the status is 2xx. Unlike in other commands, --data is the request body.",
		Flags: []Flag{
			{Name: "data", Short: "d", To: stringVar(&o.body), Value: "JSON", NoEnv: true, Help: "request body"},
			{
				Name: "path", To: stringVar(&o.path), Value: "PATH",
				Default: map[servedKind]string{"agent": "/", "function": "/mcp", "model": "/"}[k], NoEnv: true, Help: "request path",
			},
			{Name: "method", To: stringVar(&o.method), Value: "METHOD", Default: http.MethodPost, NoEnv: true, Help: "HTTP method"},
			{Name: "data-dir", To: stringVar(&o.dataDir), Value: "DIR", NoEnv: true, Help: "data directory (default: $AGENTDRIVE_DATA, or ./data)"},
			timeout,
		},
	}
}

func (k servedKind) plural() string { return string(k) + "s" }

func (k servedKind) path(in *Input) string {
	return "/" + k.plural() + "/" + url.PathEscape(in.Args[0])
}

func (k servedKind) list(ctx context.Context, a *App, in *Input) error {
	return a.listWorkloads(ctx, in, string(k), k.plural())
}

func (k servedKind) get(ctx context.Context, a *App, in *Input) error {
	return a.withPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		var resource json.RawMessage
		if err := c.Call(ctx, http.MethodGet, k.path(in), nil, &resource); err != nil {
			return err
		}
		text, err := json.MarshalIndent(resource, "", "  ")
		if err != nil {
			return err
		}
		return a.result(resource, "%s", text)
	})
}

func (k servedKind) delete(ctx context.Context, a *App, in *Input) error {
	return a.withPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		if err := c.Call(ctx, http.MethodDelete, k.path(in), nil, nil); err != nil {
			return err
		}
		return a.result(map[string]string{"deleted": in.Args[0]}, "%s %s deleted", k, in.Args[0])
	})
}

func (k servedKind) logs(o *servingOptions) runFunc {
	return func(ctx context.Context, a *App, in *Input) error {
		return a.withPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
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
			return a.result(page, "%s", strings.Join(lines, "\n"))
		})
	}
}

// checkRequest is for the commands whose --data is the request body. It also finds their
// data directory.
func (a *App) checkRequest(in *Input, body, dataDir string) error {
	if err := checkJSON(body); body != "" && err != nil {
		return usage("--data is not valid JSON: %v", err).WithHint("name the data directory with --data-dir")
	}
	in.data = cmp.Or(dataDir, lookupEnv(a.Env, dataVariable), defaultData)
	return nil
}

func (k servedKind) run(o *servingOptions) runFunc {
	return func(ctx context.Context, a *App, in *Input) error {
		if err := a.checkRequest(in, o.body, o.dataDir); err != nil {
			return err
		}
		return a.withPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
			return c.Invoke(ctx, strings.ToUpper(o.method), k.path(in)+"/"+strings.TrimPrefix(o.path, "/"), o.body, a.Stdout)
		})
	}
}
