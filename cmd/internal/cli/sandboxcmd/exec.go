package sandboxcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"unicode/utf8"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/plane"
	"agentdrive/internal/errs"
)

func (o *sandboxOptions) execCommand(in *cli.Input, sandbox cli.Arg) *cli.Command {
	return &cli.Command{
		Name: "sandbox exec", Run: o.runSandboxExec, Summary: "run a command in a sandbox",
		Help: `Streams the command's output byte for byte and exits with its exit code. A single argument is
run by the shell; several are a program and its arguments.

Ctrl-C, SIGTERM or a closed output ends the command and its children: they get SIGTERM, and SIGKILL after
5 seconds. If the connection is lost, the command keeps running.

Standard input is forwarded if it is a pipe or a file. Use --no-stdin inside a loop that reads standard input
itself.

With --json, up to 128 MiB of each stream is returned in the result. Output that is not UTF-8 is also returned
as stdoutBase64 or stderrBase64.`,
		Args: []cli.Arg{sandbox, {Name: "COMMAND", Many: true, Help: "the command; put -- before it if it has flags"}},
		Flags: []cli.Flag{
			in.DataFlag(), {
				Name: "dir", To: cli.StringVar(&o.dir), Value: "DIR", NoEnv: true, Help: "working directory",
			}, {Name: "no-stdin", To: cli.BoolVar(&o.noStdin), NoEnv: true, Help: "do not read standard input, as with ssh -n"},
			{Name: "user", Short: "u", To: cli.StringVar(&o.user), Value: "USER[:GROUP]", NoEnv: true, Help: "run as this user of the image, by name or number"},
			{
				Name: "detach", To: cli.BoolVar(&o.detach), NoEnv: true,
				Help: "start the command without input, and print its name for `sandbox logs` and `sandbox kill`",
			},
			{
				Name: "keep-alive", To: cli.BoolVar(&o.keepAlive), NoEnv: true,
				Help: "keep the sandbox out of standby until the command exits; use it with --detach instead of &",
			},
		},
		Examples: []cli.Example{{Line: "agentdrive sandbox exec s1 -- ls -l /"}, {Line: "agentdrive sandbox exec s1 'echo $HOME | wc -c'"}},
	}
}

func (o *sandboxOptions) runSandboxExec(ctx context.Context, a *cli.App, in *cli.Input) error {
	c, err := cli.PlaneClient(ctx, in)
	if err != nil {
		return err
	}
	cmd := plane.Command{
		Line: shellLine(in.Args[1:]), Dir: o.dir, User: o.user, KeepAlive: o.keepAlive, Stdout: a.Stdout, Stderr: a.Stderr,
		Warn: func(message string) { fmt.Fprintln(a.Stderr, "agentdrive: warning:", message) },
	}
	if o.detach {
		p, err := c.Start(ctx, in.Args[0], cmd)
		if err != nil {
			return err
		}
		return a.Result(p, "%s", p.Name)
	}
	if !o.noStdin {
		cmd.Stdin = a.Stdin
	}
	var stdout, stderr capture
	if a.JSON {
		cmd.Stdout, cmd.Stderr = &stdout, &stderr
	}
	// As in `sandbox exec box yes | head`: the signal would end this program and leave the command running.
	pipe := make(chan os.Signal, 1)
	signal.Notify(pipe, syscall.SIGPIPE)
	defer signal.Stop(pipe)
	p, err := c.Exec(ctx, in.Args[0], cmd)
	if errors.Is(err, syscall.EPIPE) && errs.Is(err, errs.IO) {
		return cli.Exited(128 + int(syscall.SIGPIPE))
	} else if err != nil {
		return err
	}
	p.Stdout, p.Stderr = string(stdout), string(stderr)
	if !utf8.Valid(stdout) {
		p.StdoutBase64 = stdout
	}
	if !utf8.Valid(stderr) {
		p.StderrBase64 = stderr
	}
	if err := a.Result(p, ""); err != nil {
		return err
	}
	if p.OutOfMemory {
		a.Note("agentdrive: the sandbox ran out of memory, and a process was killed; create it with more --memory")
	}
	if p.ExitCode != 0 {
		return cli.Exited(p.ExitCode)
	}
	return nil
}

// shellLine makes one line for the shell: a single argument is one, several are
// quoted.
func shellLine(args []string) string {
	if len(args) == 1 {
		return args[0]
	}
	var quoted []string
	for _, arg := range args {
		quoted = append(quoted, "'"+strings.ReplaceAll(arg, "'", `'\''`)+"'")
	}
	return strings.Join(quoted, " ")
}

// maxCapture limits each output stream under --json, which holds it in memory.
const maxCapture = 128 << 20

// capture collects an output stream for the JSON result.
type capture []byte

// Write implements io.Writer.
func (c *capture) Write(p []byte) (int, error) {
	if len(*c)+len(p) > maxCapture {
		return 0, fmt.Errorf("--json holds at most %d MiB per stream; omit it to stream the output", maxCapture>>20)
	}
	*c = append(*c, p...)
	return len(p), nil
}
