package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/term"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/internal/datadir"
	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/metaclient"
)

// App is one run of the program.
type App struct {
	Deps
	Stdin          io.Reader // nil unless input is redirected from a pipe or file
	Stdout, Stderr io.Writer
	Env            []string // "K=V"
	Terminal       bool     // Stderr is a terminal: show progress there

	JSON        bool
	CommandLine []string // of this run
}

// Print writes text to standard output.
func (a *App) Print(text string) error {
	if _, err := io.WriteString(a.Stdout, text); err != nil {
		return errs.E("", errs.IO, "standard output", err)
	}
	return nil
}

// PrintsToTerminal reports whether standard output is a terminal.
func (a *App) PrintsToTerminal() bool {
	f, ok := a.Stdout.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// Result prints v under --json, otherwise text.
func (a *App) Result(v any, format string, args ...any) error {
	if !a.JSON {
		if format == "" {
			return nil
		}
		return a.Print(fmt.Sprintf(format, args...) + "\n")
	}
	b, err := json.Marshal(v)
	if err != nil {
		return errs.E("", errs.Other, "result", err)
	}
	return a.Print(string(b) + "\n")
}

// Note tells the user something on standard error, unless under --json.
func (a *App) Note(format string, args ...any) {
	if !a.JSON {
		fmt.Fprintf(a.Stderr, format+"\n", args...)
	}
}

// DataDir is the absolute path of --data, free of symlinks if it exists. It also hides the directory of an earlier release from git.
func DataDir(in *Input) (cluster.Dir, error) {
	abs, err := filepath.Abs(in.Data)
	if err != nil {
		return "", errs.E("", errs.Usage, "--data", err)
	}
	if real, err := filepath.EvalSymlinks(abs); err == nil {
		abs = real
	}
	if datadir.Is(abs) {
		_ = in.HideFromGit(abs) // the directory may be read-only for this user
	}
	return cluster.Dir(abs), nil
}

// HideFromGit is datadir.HideFromGit, and prints its notice, also under --json: the notice comes only once.
func (in *Input) HideFromGit(dir string) error {
	notice, err := datadir.HideFromGit(dir)
	if notice != "" {
		fmt.Fprintln(in.Stderr, "agentdrive:", notice)
	}
	return err
}

// Servers are the metaservers' addresses: those of --servers, or of the local
// cluster.
func Servers(in *Input) ([]string, error) {
	if in.Servers != nil {
		return in.currentServers(), nil
	}
	d, err := OperatorDir(in)
	if err != nil {
		return nil, err
	}
	c, err := cluster.Load(d)
	if err != nil {
		return nil, err
	}
	return c.Metaservers(), nil
}

// WarnOfTwoClusters warns if --data names a local cluster, but the environment sends the command to other servers.
func (a *App) WarnOfTwoClusters(in *Input) {
	if !in.dataGiven || in.Servers == nil || in.serversGiven {
		return
	}
	local, err := cluster.Load(cluster.Dir(in.Data))
	if err == nil && !slices.ContainsFunc(local.Metaservers(), func(address string) bool { return slices.Contains(in.Servers, address) }) {
		a.Note("agentdrive: warning: using the servers in %s; unset that variable to use the cluster in %s", in.ServersFlag().Env(), in.Data)
	}
}

// ClusterKey is that of --key, or of the local cluster; nil for a remote one
// whose key is not given.
func ClusterKey(in *Input) (*trust.Key, error) {
	if file := in.Key; file != "" {
		return trust.Load(file)
	}
	if in.Servers != nil {
		return nil, nil
	}
	d, err := OperatorDir(in)
	if err != nil {
		return nil, err
	}
	return trust.Load(d.KeyFile())
}

// OnThisHost reports whether an address is of the loopback interface.
func OnThisHost(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	ip := net.ParseIP(host)
	return err == nil && (host == "localhost" || ip != nil && ip.IsLoopback())
}

// WithCluster calls f with a client of the chosen cluster.
func (a *App) WithCluster(in *Input, f func(Cluster) error) (err error) {
	list, err := Servers(in)
	if err != nil {
		return err
	}
	key, err := ClusterKey(in)
	if err != nil {
		return err
	}
	if key == nil && !slices.ContainsFunc(list, OnThisHost) {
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
	return a.Explain(in, f(c))
}

// Explain adds a way out to an error of a local cluster that does not run.
func (a *App) Explain(in *Input, err error) error {
	if in.usesHostCluster && errs.HintOf(err) == metaclient.HintNoAnswer {
		return errs.E("", errs.Other, "", err).
			WithHint("run `agentdrive setup` to see what this host is waiting for, and `systemctl status 'agentdrive-*'` on the servers' hosts")
	}
	if !errs.Is(err, errs.Unavailable) && !errs.Is(err, errs.Timeout) || errs.HintOf(err) != "" {
		return err
	}
	hint := "see `agentdrive status`"
	if account, _ := in.Account(); account != nil {
		hint = "try again, or tell the operator of " + account.API
	} else if in.proxy != "" {
		hint = "check the log of `agentdrive proxy` on the host"
	} else if in.OwnNode {
		hint = "start the node with `agentdrive up --detach --data " + in.Data + "`, or check `agentdrive logs`"
	} else if in.Servers == nil {
		hint = "start the cluster with `agentdrive up`, or check `agentdrive logs`"
	}
	return errs.E("", errs.Other, "", err).WithHint(hint)
}

// LogFormat is the format of a server's log, which follows --json.
func (a *App) LogFormat() string {
	if a.JSON {
		return "json"
	}
	return "text"
}
