package cli

import (
	"context"
	"encoding/json"
	"strings"

	"agentdrive/cmd/internal/deploy"
	"agentdrive/cmd/internal/plane"
)

func deployCommand() *Command {
	timeout := timeoutFlag("the deployment")
	timeout.Default = "30m"
	return &Command{
		Name: "deploy", Run: runDeploy, Summary: "deploy an agent, function, job, sandbox or volume template",
		Help: `Creates or updates what DIR/blaxel.toml describes and waits until it is ready. Unless it names
an image, one is built from the directory.

Changing a sandbox's image, memory, environment or volumes recreates it. Only its drives and persistent volumes
keep their files.`,
		Args: []Arg{{Name: "DIR", Optional: true, Help: "project directory (default: the current one)"}},
		Flags: []Flag{
			{Name: "env-file", Short: "e", Type: Text, Value: "FILE", NoEnv: true, Help: "file of secret variables (default: DIR/.env)"},
			{Name: "dry-run", NoEnv: true, Help: "check the files and print what would be deployed"},
			{Name: "show-secrets", NoEnv: true, Help: "with --dry-run, print the values of secrets"},
			{
				Name: "api-url", Type: Text, Value: "URL", NoEnv: true,
				Help: "deploy to this control plane with the key in $BL_API_KEY, instead of to the local one",
			},
			dataFlag, timeout,
		},
		Examples: []Example{{Line: "agentdrive deploy ./web --env-file .env.prod"}},
	}
}

func runDeploy(ctx context.Context, a *App, in *Input) error {
	if in.bool("show-secrets") && !in.bool("dry-run") {
		return usage("--show-secrets needs --dry-run")
	}
	o := deploy.Options{Dir: ".", EnvFile: in.text("env-file"), Environ: map[string]string{}, Note: func(line string) { a.note("%s", line) }}
	if len(in.Args) > 0 {
		o.Dir = in.Args[0]
	}
	for _, pair := range a.Env {
		name, value, _ := strings.Cut(pair, "=")
		o.Environ[name] = value
	}
	p, err := deploy.Load(o)
	if err != nil {
		return err
	}
	if in.bool("dry-run") {
		if !in.bool("show-secrets") {
			p.MaskSecrets()
		}
		text, err := json.MarshalIndent(p, "", "  ")
		if err != nil {
			return err
		}
		return a.result(p, "%s", text)
	}
	send := func(ctx context.Context, c *plane.Client) error {
		r, err := p.Deploy(ctx, *c)
		if err != nil {
			return err
		}
		if r.Version != "" {
			return a.result(r, "volume template %s:%s deployed", r.Name, r.Version)
		}
		return a.result(r, "%s %s deployed at %s", r.Type, r.Name, r.URL)
	}
	if !in.given["api-url"] {
		return a.withPlane(ctx, in, send)
	}
	remote := &plane.Client{
		API: strings.TrimSuffix(strings.TrimRight(in.text("api-url"), "/"), "/v0") + "/v0",
		Key: strings.TrimSpace(o.Environ["BL_API_KEY"]), Workspace: o.Environ["BL_WORKSPACE"],
	}
	if !strings.HasPrefix(remote.API, "http") || remote.Key == "" {
		return usage("--api-url needs a URL such as https://api.example.org/v0, and an API key in BL_API_KEY")
	}
	ctx, cancel := context.WithTimeout(ctx, in.duration("timeout"))
	defer cancel()
	return send(ctx, remote)
}
