package cli

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
	"agentdrive/internal/errs"
	"agentdrive/internal/remote"
)

func (in *Input) variable(name string) string { return strings.TrimSpace(lookupEnv(in.env, name)) }

// userDir returns our directory below an XDG base directory, whose default is below $HOME.
func (in *Input) userDir(variable, below string) (string, error) {
	base := in.variable(variable)
	if !filepath.IsAbs(base) {
		if base = in.variable("HOME"); base == "" {
			return "", usage("neither HOME nor %s is set", variable)
		}
		base = filepath.Join(base, below)
	}
	return filepath.Join(base, "agentdrive"), nil
}

func (in *Input) home() (plane.Home, error) {
	dir, err := in.userDir("XDG_CONFIG_HOME", ".config")
	return plane.Home(dir), err
}

// userAccount returns the account of BL_API_URL and BL_API_KEY, or else of the saved login, or nil.
// A key is sent only to the URL that it came with.
func (in *Input) userAccount() (c *plane.Client, err error) {
	api, key := in.variable("BL_API_URL"), in.variable("BL_API_KEY")
	if api != "" {
		if api, err = plane.APIURL(api); err != nil {
			return nil, errs.E("", errs.Usage, "BL_API_URL", err)
		}
	}
	if api != "" && key != "" {
		c = &plane.Client{API: api, Key: key, Gateway: strings.TrimRight(in.variable("BL_RUN_URL"), "/"), Remote: true}
	} else if home, homeless := in.home(); homeless == nil {
		c, err = home.Load()
	}
	if err == nil && api != "" && (c == nil || c.API != api) {
		return nil, usage("BL_API_URL is set, but BL_API_KEY is not").WithHint("set it, or run `agentdrive login " + api + "`")
	}
	if c != nil && key != "" && key != c.Key { // ignoring the variable would run the command with the rights of another account
		return nil, usage("BL_API_KEY is not the key of your login, and BL_API_URL is not set").
			WithHint("set BL_API_URL=" + c.API + " to use that key there, or unset BL_API_KEY to use the login")
	}
	if c != nil {
		c.Workspace = cmp.Or(in.variable("BL_WORKSPACE"), c.Workspace)
	}
	return c, err
}

// hasCluster reports whether servers or a control plane were ever started in a data directory that the user
// can enter. Other programs have a data/cluster.json too, so that name is not enough.
func hasCluster(dir string) bool {
	exists := func(name string) bool {
		_, err := os.Stat(name)
		return err == nil
	}
	d := cluster.Dir(dir)
	return exists(string(plane.In(d))+"/") || exists(d.ConfigFile()) && (exists(d.KeyFile()) || exists(d.Run()))
}

// account returns the account that a command acts for. It is nil if there is none, or if the command has
// another way to a cluster: scripts have always set BL_API_KEY for the SDKs while they used the cluster key.
func (in *Input) account() (*plane.Client, error) {
	chosen := slices.ContainsFunc(in.flags, func(f *flagValue) bool {
		return slices.Contains([]string{"data", "servers", "proxy", "key", "token-file"}, f.Name) && (f.fromEnv || len(f.given) > 0)
	})
	if in.daemonAccount == "" && (chosen || hasCluster(in.data)) {
		return nil, nil
	}
	return in.userAccount()
}

// withDrives is withCluster for the commands that an account may run too.
func (a *App) withDrives(in *Input, f func(Cluster) error) error {
	account, err := in.account()
	if err != nil {
		return err
	} else if account == nil {
		return a.withCluster(in, f)
	}
	c := admin.ForAccount(a.Version, account)
	defer c.Close() // it has no connections of its own
	return f(c)
}

// planeClient returns a client of the account's control plane, or else of the local one.
func planeClient(ctx context.Context, in *Input) (*plane.Client, error) {
	c, err := in.account()
	if err != nil {
		return nil, err
	} else if c != nil {
		_, err := describeAccount(ctx, in, c)
		return c, err
	}
	d, err := dataDir(in)
	if err != nil {
		return nil, err
	}
	return plane.In(d).Client()
}

// describeAccount asks the API for the owner of the key, and fills in the workspace and the gateway of c.
func describeAccount(ctx context.Context, in *Input, c *plane.Client) (remote.Account, error) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(in.timeout, defaultTimeout))
	defer cancel()
	account, err := c.Account(ctx)
	c.Workspace = account.Workspace
	c.AdoptGateway(account.Gateway)
	return account, err
}

// mountsDir is the data directory for the logs and the block cache of mounts. An account's
// is in the user's cache, because ./data would end up in the projects that it uploads.
func mountsDir(in *Input) (cluster.Dir, error) {
	if account, _ := in.account(); account == nil || in.daemonAccount != "" { // a daemon is told the directory
		return dataDir(in)
	}
	dir, err := in.userDir("XDG_CACHE_HOME", ".cache")
	if err != nil {
		return "", err
	}
	return dataDir(&Input{data: dir, stderr: in.stderr})
}

// operatorDir is dataDir for a command that needs the files of a cluster's host, such as its key.
// It tells the user of an account so.
func operatorDir(in *Input) (cluster.Dir, error) {
	c, err := in.account()
	if err != nil {
		return "", err
	} else if c != nil {
		return "", errs.E("", errs.Refused, "this is a command for operators, which needs the cluster key; the API key for "+c.API+" is not enough", nil).
			WithHint("run it on a host of the cluster with --data, or pass --servers and --key")
	}
	return dataDir(in)
}
