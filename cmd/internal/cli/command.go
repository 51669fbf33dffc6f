package cli

import (
	"context"
	"slices"
	"strings"
)

// Arg is a positional argument.
type Arg struct {
	Name     string
	Optional bool
	Many     bool // the last one: more may follow
	Help     string
}

// Example is a command line and what it does.
type Example struct{ Line, Does string }

// Command is one command.
type Command struct {
	Name     string // "mount", "drive create"
	Summary  string // one line, no full stop
	Help     string // paragraphs that teach
	Args     []Arg
	Flags    []Flag
	Examples []Example
	Hidden   bool
	Daemon   bool // long-running: serves pprof
	// NewData is for a command that may be the first in a new ./data. It never falls back to the user's own node.
	NewData bool
	// NoHostCluster is for a command that must not fall back to the cluster of `agentdrive setup`.
	NoHostCluster bool
	// RunsCommand ends the flags at the first argument, since the rest is another program's command line.
	RunsCommand bool
	Run         RunFunc
}

// RunFunc runs a command whose flags have been parsed.
type RunFunc func(ctx context.Context, a *App, in *Input) error

// AllFlags describes the flags of c, with those that every command has.
func (c *Command) AllFlags() []Flag {
	return slices.Concat(c.Flags, []Flag{new(Input).JSONFlag(), HelpFlag()})
}

// UsageLine shows the command with its arguments.
func (c *Command) UsageLine() string {
	parts := []string{"agentdrive", c.Name}
	for _, a := range c.Args {
		name := a.Name
		if a.Many {
			name += "..."
		}
		if a.Optional {
			name = "[" + name + "]"
		}
		parts = append(parts, name)
	}
	return strings.Join(append(parts, "[FLAGS]"), " ")
}
