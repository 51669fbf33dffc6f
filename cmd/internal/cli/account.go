package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
	"agentdrive/internal/errs"
	"agentdrive/internal/remote"
)

// Variable returns an environment variable, without surrounding spaces.
func (in *Input) Variable(name string) string { return strings.TrimSpace(LookupEnv(in.Env, name)) }

// UserDir returns our directory below an XDG base directory, whose default is below $HOME.
func (in *Input) UserDir(variable, below string) (string, error) {
	base := in.Variable(variable)
	if !filepath.IsAbs(base) {
		if base = in.Variable("HOME"); base == "" {
			return "", Usage("neither HOME nor %s is set", variable)
		}
		base = filepath.Join(base, below)
	}
	return filepath.Join(base, "agentdrive"), nil
}

// Home returns the directory of the user's saved login.
func (in *Input) Home() (plane.Home, error) {
	dir, err := in.UserDir("XDG_CONFIG_HOME", ".config")
	return plane.Home(dir), err
}

// UserAccount returns the account of BL_API_URL and BL_API_KEY, or else of the saved login, or nil.
// A key is sent only to the URL that it came with.
func (in *Input) UserAccount() (c *plane.Client, err error) {
	api, key := in.Variable("BL_API_URL"), in.Variable("BL_API_KEY")
	if api != "" {
		if api, err = plane.APIURL(api); err != nil {
			return nil, errs.E("", errs.Usage, "BL_API_URL", err)
		}
	}
	if api != "" && key != "" {
		c = &plane.Client{API: api, Key: key, Gateway: strings.TrimRight(in.Variable("BL_RUN_URL"), "/"), Remote: true}
	} else if home, homeless := in.Home(); homeless == nil {
		c, err = home.Load()
	}
	if err == nil && api != "" && (c == nil || c.API != api) {
		return nil, Usage("BL_API_URL is set, but BL_API_KEY is not").WithHint("set it, or run `agentdrive login " + api + "`")
	}
	if c != nil && key != "" && key != c.Key { // ignoring the variable would run the command with the rights of another account
		return nil, Usage("BL_API_KEY is not the key of your login, and BL_API_URL is not set").
			WithHint("set BL_API_URL=" + c.API + " to use that key there, or unset BL_API_KEY to use the login")
	}
	if c != nil {
		c.Workspace = cmp.Or(in.Variable("BL_WORKSPACE"), c.Workspace)
	}
	return c, err
}

// HasCluster reports whether servers or a control plane were ever started in a data directory that the user
// can enter. Other programs have a data/cluster.json too, so that name is not enough.
func HasCluster(dir string) bool {
	exists := func(name string) bool {
		_, err := os.Stat(name)
		return err == nil
	}
	d := cluster.Dir(dir)
	return exists(string(plane.In(d))+"/") || exists(d.ConfigFile()) && (exists(d.KeyFile()) || exists(d.Run()))
}

// Account returns the account that a command acts for. It is nil if there is none, or if the command has
// another way to a cluster: scripts have always set BL_API_KEY for the SDKs while they used the cluster key.
func (in *Input) Account() (*plane.Client, error) {
	if in.DaemonAccount == "" && in.selectsCluster() {
		return nil, nil
	}
	return in.UserAccount()
}

// WithDrives is WithCluster for the commands that an account may run too.
func (a *App) WithDrives(in *Input, f func(Cluster) error) error {
	if err := in.StartOwnNode(); err != nil {
		return err
	}
	account, err := in.Account()
	if err != nil {
		return err
	} else if account == nil {
		return a.WithCluster(in, f)
	}
	c := admin.ForAccount(a.Version, account)
	defer c.Close() // it has no connections of its own
	return f(c)
}

// PlaneClient returns a client of the account's control plane, or else of the local one.
func PlaneClient(ctx context.Context, in *Input) (*plane.Client, error) {
	c, err := in.Account()
	if err != nil {
		return nil, err
	} else if c != nil {
		_, err := DescribeAccount(ctx, in, c)
		return c, err
	}
	d, err := DataDir(in)
	if err != nil {
		return nil, err
	}
	return plane.In(d).Client()
}

// DescribeAccount asks the API for the owner of the key, and fills in the workspace and the gateway of c.
func DescribeAccount(ctx context.Context, in *Input, c *plane.Client) (remote.Account, error) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(in.Timeout, defaultTimeout))
	defer cancel()
	account, err := c.Account(ctx)
	c.Workspace = account.Workspace
	c.AdoptGateway(account.Gateway)
	return account, err
}

// MountsDir is the data directory for the logs and the block cache of mounts. An account's
// is in the user's cache, because ./data would end up in the projects that it uploads.
func MountsDir(in *Input) (cluster.Dir, error) {
	if account, _ := in.Account(); account == nil || in.DaemonAccount != "" { // a daemon is told the directory
		return DataDir(in)
	}
	dir, err := in.UserDir("XDG_CACHE_HOME", ".cache")
	if err != nil {
		return "", err
	}
	return DataDir(&Input{Data: dir, Stderr: in.Stderr})
}

// OperatorDir is DataDir for a command that needs the files of a cluster's host, such as its key.
// It tells the user of an account so.
func OperatorDir(in *Input) (cluster.Dir, error) {
	c, err := in.Account()
	if err != nil {
		return "", err
	} else if c != nil {
		return "", errs.E("", errs.Refused, "this is a command for operators, which needs the cluster key; the API key for "+c.API+" is not enough", nil).
			WithHint("run it on a host of the cluster with --data, or pass --servers and --key")
	}
	return DataDir(in)
}

// CallAPI sends one request, and returns the response.
func (a *App) CallAPI(ctx context.Context, in *Input, method, path string, body any) (reply json.RawMessage, err error) {
	err = a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error { return c.Call(ctx, method, path, body, &reply) })
	return reply, err
}

// ShowReport prints the response of a GET, as it is or as the text that format makes of it.
func ShowReport[T any](ctx context.Context, a *App, in *Input, path string, format func(T) string) error {
	reply, err := a.CallAPI(ctx, in, http.MethodGet, path, nil)
	if err != nil {
		return err
	}
	var report T
	if err := json.Unmarshal(reply, &report); err != nil {
		return err
	}
	return a.Result(reply, "%s", format(report))
}

// WithPlane calls f with a client of the control plane, within --timeout.
func (a *App) WithPlane(ctx context.Context, in *Input, f func(context.Context, *plane.Client) error) error {
	c, err := PlaneClient(ctx, in)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, in.Timeout)
	defer cancel()
	return f(ctx, c)
}
