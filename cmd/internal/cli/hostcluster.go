package cli

import (
	"cmp"
	"os"
	"path/filepath"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/hostconfig"
	"agentdrive/cmd/internal/plane"
	"agentdrive/internal/datadir"
	"agentdrive/internal/errs"
)

// HostCluster returns the settings with which `agentdrive setup` has connected this host to a cluster, or nil.
func (a *App) HostCluster() hostconfig.Settings {
	if a.HostConfig == "" {
		return nil
	}
	client, err := a.HostConfig.Read(hostconfig.Client)
	if err != nil || client["SERVERS"] == "" { // the file may be closed to this user
		return nil
	}
	return client
}

// ChooseCluster completes the input of a command that names no servers. The data directory of a control plane
// stands for that control plane's cluster. With no cluster in ./data and no login, the host's cluster applies.
func (a *App) ChooseCluster(in *Input) error {
	if in.Servers != nil || in.proxy != "" {
		return nil
	}
	if err := a.chooseHostCluster(in); err != nil || in.Servers != nil {
		return err
	}
	d := cluster.Dir(in.Data)
	if _, err := os.Stat(d.ConfigFile()); err == nil {
		return nil
	}
	if config, err := plane.In(d).Load(); err == nil && len(config.Servers) > 0 {
		in.Servers, in.Key = config.Servers, cmp.Or(in.Key, config.KeyFile)
	}
	return nil
}

// ExplainHostCluster tells a user whose command has found no cluster why the host's cluster did not apply.
func (a *App) ExplainHostCluster(in *Input, err error) error {
	if errs.HintOf(err) != cluster.HintNoCluster || in.isSet("data") || a.HostCluster() == nil || os.Geteuid() == 0 {
		return err
	}
	return errs.E("", errs.Other, "", err).WithHint("only root can read the key of this host's cluster; use sudo, --token-file or `agentdrive login URL`")
}

// ClientDir returns the data directory that this host's commands had before it got a control plane,
// if the command has named none. Otherwise it returns "".
func (a *App) ClientDir(in *Input) cluster.Dir {
	data := a.HostCluster()["DATA"]
	if !in.usesHostCluster || in.isSet("data") || data == in.Data {
		return ""
	}
	return cluster.Dir(data)
}

// NamesServers reports whether Servers comes from the flag or its variable, and not from ChooseCluster.
func (in *Input) NamesServers() bool { return in.isSet("servers") }

func (a *App) chooseHostCluster(in *Input) error {
	host := a.HostCluster()
	if host == nil {
		return nil
	}
	if account, broken := in.Account(); account != nil || broken != nil { // the command reports a broken login
		return nil
	}
	data := host["DATA"]
	if controlPlane, err := a.HostConfig.Read(hostconfig.ControlPlane); err == nil && controlPlane["SERVERS"] != "" {
		data = cmp.Or(controlPlane["DATA"], data) // commands for sandboxes and images need that directory
	}
	if in.isSet("data") {
		given := filepath.Clean(in.Data)
		isUnusedLocal := given == filepath.Join(hostconfig.DataRoot, "local") && !HasCluster(given) // the default of the other units
		if given != data && given != host["DATA"] && !isUnusedLocal {
			return nil
		}
	} else if HasCluster(in.Data) {
		return nil
	}
	if key, err := os.Open(host["KEY"]); !os.IsPermission(err) {
		key.Close()
		if in.TokenFile == "" {
			in.Key = cmp.Or(in.Key, host["KEY"])
		}
		if !in.isSet("data") && !datadir.Is(in.Data) {
			in.Data = cmp.Or(data, in.Data)
		}
	} else if in.Key == "" && in.TokenFile == "" {
		return nil // other users than root need credentials of their own
	}
	in.usesHostCluster = true
	return AddressesVar(&in.Servers).Set(a.HostConfig.File(hostconfig.Client), host["SERVERS"])
}
