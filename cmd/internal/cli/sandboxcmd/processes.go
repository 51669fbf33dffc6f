package sandboxcmd

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/plane"
)

func processCommands(in *cli.Input) []*cli.Command {
	o := new(processOptions)
	sandbox := cli.Arg{Name: "NAME", Help: "name of the sandbox"}
	process := cli.Arg{Name: "PROCESS", Help: "name or PID of the process, as `sandbox ps` shows it"}
	flags := []cli.Flag{in.DataFlag(), in.TimeoutFlag("the sandbox")}
	return []*cli.Command{
		{
			Name: "sandbox ps", Run: o.runPs, Summary: "list the commands that run in a sandbox", Args: []cli.Arg{sandbox},
			Help:  "Lists the image's command, and those of `sandbox exec` and the SDKs, without their children.",
			Flags: append([]cli.Flag{{Name: "all", Short: "a", To: cli.BoolVar(&o.all), NoEnv: true, Help: "also list commands that have ended"}}, flags...),
		},
		{
			Name: "sandbox logs", Run: runLogs, Summary: "print the output of a command in a sandbox", Args: []cli.Arg{sandbox, process},
			Help: "Prints the last 4 MiB of the command's standard output and standard error.", Flags: flags,
		},
		{
			Name: "sandbox kill", Run: runKill, Summary: "end a command in a sandbox", Args: []cli.Arg{sandbox, process},
			Help: "Sends SIGTERM to the command and its children, and SIGKILL after 5 seconds.", Flags: flags,
		},
	}
}

type processOptions struct{ all bool }

// shownCommand is how many characters of a command the table has.
const shownCommand = 80

func (o *processOptions) runPs(ctx context.Context, a *cli.App, in *cli.Input) error {
	return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		list, err := c.Processes(ctx, in.Args[0])
		if err != nil {
			return err
		}
		list = slices.DeleteFunc(list, func(p plane.ProcessInfo) bool { return !o.all && !p.Running() })
		var rows [][]string
		for _, p := range list {
			if !p.Running() {
				p.Status += fmt.Sprintf(" (%d)", p.ExitCode)
			} else if p.KeepAlive {
				p.Status += ", keeps awake"
			}
			command := fmt.Sprintf("%.*s", shownCommand, strings.Join(strings.Fields(p.Command), " "))
			rows = append(rows, []string{p.Name, p.Pid, p.Status, command})
		}
		return a.Result(map[string][]plane.ProcessInfo{"processes": display.OrEmpty(list)}, "%s", display.Table("PROCESS\tPID\tSTATUS\tCOMMAND", rows))
	})
}

func runLogs(ctx context.Context, a *cli.App, in *cli.Input) error {
	return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		out, err := c.Output(ctx, in.Args[0], in.Args[1])
		if err != nil {
			return err
		}
		if a.JSON {
			return a.Result(out, "")
		}
		if _, err := io.WriteString(a.Stdout, out.Stdout); err != nil {
			return err
		}
		_, err = io.WriteString(a.Stderr, out.Stderr)
		return err
	})
}

func runKill(ctx context.Context, a *cli.App, in *cli.Input) error {
	return a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		if err := c.EndProcess(ctx, in.Args[0], in.Args[1]); err != nil {
			return err
		}
		return a.Result(map[string]string{"ended": in.Args[1]}, "ended %s", in.Args[1])
	})
}
