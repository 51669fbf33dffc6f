package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/term"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/internal/datadir"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
	"agentdrive/internal/trust"
)

// App is one run of the program.
type App struct {
	Deps
	Stdin          io.Reader // nil unless input is redirected from a pipe or file
	Stdout, Stderr io.Writer
	Env            []string // "K=V"
	Terminal       bool     // Stderr is a terminal: show progress there

	json bool
	args []string // of this run
}

// Run executes args (without the program's name) and returns the exit code.
// ctx ends when the user or the system asks the program to stop.
func (a *App) Run(ctx context.Context, args []string) int {
	a.json = wantsJSON(args, a.Env)
	err := a.run(ctx, args)
	var d degraded
	if errors.As(err, &d) {
		return ExitDegraded
	}
	var e exited
	if errors.As(err, &e) {
		return int(e)
	}
	if err != nil {
		printError(a.Stderr, err, a.json)
	}
	return ExitCode(err)
}

func (a *App) run(ctx context.Context, args []string) error {
	a.args = args
	if internal, err := a.runInternal(ctx, args); internal {
		return err
	}
	c, in, err := a.parse(args)
	if c == nil {
		return err
	}
	a.json = in.json
	a.warnOfTwoClusters(in)
	if c.Daemon {
		if stop, err := obs.ServeProfiles(); err != nil {
			a.note("agentdrive: warning: profiling is unavailable: %v", err)
		} else {
			defer stop()
		}
	}
	return c.Run(ctx, a, in)
}

// wantsJSON finds out how to report errors before the command line is parsed.
func wantsJSON(args, env []string) bool {
	text := lookupEnv(env, new(Input).jsonFlag().Env())
	for _, arg := range args {
		if arg == "--" {
			break
		}
		if v, ok := strings.CutPrefix(arg, "--json"); ok && v == "" {
			text = "true"
		} else if ok {
			text = strings.TrimPrefix(v, "=")
		}
	}
	want, _, _ := parseBool("", text) // false if invalid, which the parser reports
	return want
}

func (a *App) print(text string) error {
	if _, err := io.WriteString(a.Stdout, text); err != nil {
		return errs.E("", errs.IO, "standard output", err)
	}
	return nil
}

func (a *App) printsToTerminal() bool {
	f, ok := a.Stdout.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// result prints v under --json, otherwise text.
func (a *App) result(v any, format string, args ...any) error {
	if !a.json {
		if format == "" {
			return nil
		}
		return a.print(fmt.Sprintf(format, args...) + "\n")
	}
	b, err := json.Marshal(v)
	if err != nil {
		return errs.E("", errs.Other, "result", err)
	}
	return a.print(string(b) + "\n")
}

// note tells the user something on standard error, unless under --json.
func (a *App) note(format string, args ...any) {
	if !a.json {
		fmt.Fprintf(a.Stderr, format+"\n", args...)
	}
}

// dataDir is the absolute path of --data, free of symlinks if it exists. It also hides the directory of an earlier release from git.
func dataDir(in *Input) (cluster.Dir, error) {
	abs, err := filepath.Abs(in.data)
	if err != nil {
		return "", errs.E("", errs.Usage, "--data", err)
	}
	if real, err := filepath.EvalSymlinks(abs); err == nil {
		abs = real
	}
	if datadir.Is(abs) {
		_ = in.hideFromGit(abs) // the directory may be read-only for this user
	}
	return cluster.Dir(abs), nil
}

// hideFromGit is datadir.HideFromGit, and prints its notice, also under --json: the notice comes only once.
func (in *Input) hideFromGit(dir string) error {
	notice, err := datadir.HideFromGit(dir)
	if notice != "" {
		fmt.Fprintln(in.stderr, "agentdrive:", notice)
	}
	return err
}

// servers are the metaservers' addresses: those of --servers, or of the local
// cluster.
func servers(in *Input) ([]string, error) {
	if list := in.servers; list != nil {
		return list, nil
	}
	d, err := operatorDir(in)
	if err != nil {
		return nil, err
	}
	c, err := cluster.Load(d)
	if err != nil {
		return nil, err
	}
	return c.Metaservers(), nil
}

// warnOfTwoClusters warns if --data names a local cluster, but the environment sends the command to other servers.
func (a *App) warnOfTwoClusters(in *Input) {
	if !in.dataGiven || in.servers == nil || in.serversGiven {
		return
	}
	local, err := cluster.Load(cluster.Dir(in.data))
	if err == nil && !slices.ContainsFunc(local.Metaservers(), func(address string) bool { return slices.Contains(in.servers, address) }) {
		a.note("agentdrive: warning: using the servers in %s; unset that variable to use the cluster in %s", in.serversFlag().Env(), in.data)
	}
}

// clusterKey is that of --key, or of the local cluster; nil for a remote one
// whose key is not given.
func clusterKey(in *Input) (*trust.Key, error) {
	if file := in.key; file != "" {
		return trust.Load(file)
	}
	if in.servers != nil {
		return nil, nil
	}
	d, err := operatorDir(in)
	if err != nil {
		return nil, err
	}
	return trust.Load(d.KeyFile())
}

// onThisHost reports whether an address is of the loopback interface.
func onThisHost(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	ip := net.ParseIP(host)
	return err == nil && (host == "localhost" || ip != nil && ip.IsLoopback())
}

// withCluster calls f with a client of the chosen cluster.
func (a *App) withCluster(in *Input, f func(Cluster) error) (err error) {
	list, err := servers(in)
	if err != nil {
		return err
	}
	key, err := clusterKey(in)
	if err != nil {
		return err
	}
	if key == nil && !slices.ContainsFunc(list, onThisHost) {
		return errs.E("", errs.Refused, "administering a remote cluster requires its key", nil).
			WithHint("pass the key file with --key")
	}
	c, err := a.Connect(list, key)
	if err != nil {
		return err
	}
	defer func() {
		cerr := c.Close()
		if err == nil {
			err = cerr
		}
	}()
	return a.explain(in, f(c))
}

// explain adds a way out to an error of a local cluster that does not run.
func (a *App) explain(in *Input, err error) error {
	if !errs.Is(err, errs.Unavailable) && !errs.Is(err, errs.Timeout) || errs.HintOf(err) != "" {
		return err
	}
	hint := "see `agentdrive status`"
	if account, _ := in.account(); account != nil {
		hint = "try again, or tell the operator of " + account.API
	} else if in.proxy != "" {
		hint = "check the log of `agentdrive proxy` on the host"
	} else if in.servers == nil {
		hint = "start the cluster with `agentdrive up`, or check `agentdrive logs`"
	}
	return errs.E("", errs.Other, "", err).WithHint(hint)
}
