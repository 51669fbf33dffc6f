package root

import (
	"context"
	"runtime"
	"slices"
	"strings"
	"sync"

	"agentdrive/cmd/internal/cli"
)

// section is a group of commands in the help.
type section struct {
	title    string
	commands []*cli.Command
}

// table caches a command table whose flags are only described, never parsed.
var table struct {
	once     sync.Once
	sections []section
}

func sections() []section {
	table.once.Do(func() { table.sections = buildSections(new(cli.Input)) })
	return table.sections
}

// Commands lists all commands, in the order of the documentation.
func Commands() []*cli.Command {
	var all []*cli.Command
	for _, s := range sections() {
		all = append(all, s.commands...)
	}
	return all
}

func find(name string) *cli.Command {
	for _, c := range Commands() {
		if c.Name == name {
			return c
		}
	}
	return nil
}

// checkEnv refuses variables with our prefix that no command knows.
func checkEnv(env []string) error {
	var known []string
	for _, c := range Commands() {
		for _, f := range c.AllFlags() {
			if f.Env() != "" {
				known = append(known, f.Env())
			}
		}
	}
	for _, kv := range env {
		name, _, _ := strings.Cut(kv, "=")
		if strings.HasPrefix(name, cli.EnvPrefix) && !slices.Contains(known, name) {
			return cli.Usage("unknown environment variable %s", name).
				WithHint(cli.Suggest(name, known, "", "unset it; `agentdrive help environment` lists the known ones"))
		}
	}
	return nil
}

func versionCommand() *cli.Command {
	return &cli.Command{Name: "version", Run: runVersion, Summary: "print the version of this program"}
}

func runVersion(_ context.Context, a *cli.App, _ *cli.Input) error {
	return a.Result(map[string]string{
		"version": a.Version, "go": runtime.Version(), "os": runtime.GOOS, "arch": runtime.GOARCH,
	}, "agentdrive %s (%s, %s/%s)", a.Version, runtime.Version(), runtime.GOOS, runtime.GOARCH)
}
