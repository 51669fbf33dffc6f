package cli

import (
	"context"
	"os"
	"path/filepath"
	"strings"

	"agentdrive/cmd/internal/session"
	"agentdrive/fuseclient/proxy"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

// reach fills in the way to the servers and the credentials, which may limit the subtree and the mode.
func reach(ctx context.Context, in *Input, t *session.Target) (err error) {
	if err := route(in, t); err != nil {
		return err
	}
	if err := mayMount(ctx, in, t); err != nil {
		return err
	}
	if t.Account == nil && t.Token == "" && t.Key == nil {
		return usage("--servers needs --key or --token-file")
	}
	return nil
}

// route finds the metadata servers, or the proxy or the account that takes their place. A flag
// overrides the other's environment variable.
func route(in *Input, t *session.Target) (err error) {
	if t.Account, err = in.account(); t.Account != nil || err != nil {
		return err
	}
	switch {
	case in.proxy != "" && in.proxyGiven && in.serversGiven:
		return usage("--proxy and --servers are mutually exclusive").WithHint("the proxy knows the servers")
	case in.proxy != "" && !in.serversGiven:
		t.Proxy = in.proxy
		_, err = proxy.NewNetwork(t.Proxy)
		return err
	}
	t.Servers, err = servers(in)
	return err
}

// mayMount finds the token or the key that allows a session. A token says by itself
// what it is for. For an account it only asks what is allowed, since the session gets its own tokens.
func mayMount(ctx context.Context, in *Input, t *session.Target) (err error) {
	if t.Account != nil {
		ctx, cancel := context.WithTimeout(ctx, in.timeout)
		defer cancel()
		grant, err := t.Account.Grant(ctx, t.Drive)
		if err != nil {
			return err
		}
		return limitToToken(t, grant.Token)
	}
	if t.Token, err = readToken(in); err != nil {
		return err
	}
	if t.Token == "" && t.Proxy != "" && in.key == "" {
		return usage("--proxy needs --token-file").WithHint("create a token on the host with `agentdrive token create`")
	}
	if t.Token == "" {
		t.Key, err = clusterKey(in)
		return err
	}
	if file, err := os.Stat(in.tokenFile); err == nil && file.Mode().IsRegular() { // a pipe can be read only once
		t.NewToken = func(context.Context) (string, error) { return readToken(in) }
	}
	return limitToToken(t, t.Token)
}

func limitToToken(t *session.Target, token string) error {
	k, _, err := capability.Parse(token)
	if err != nil {
		return err
	}
	if t.Path == "/" {
		t.Path = k.Path
	}
	t.Mode = max(t.Mode, k.Mode)
	return nil
}

// readToken reads the file of --token-file, if there is one.
func readToken(in *Input) (string, error) {
	file := in.tokenFile
	if file == "" {
		return "", nil
	}
	b, err := os.ReadFile(file)
	if err != nil {
		return "", errs.E("mount.token", errs.NotExist, "", err).WithHint("create one with `agentdrive token create`")
	}
	token := strings.TrimSpace(strings.TrimPrefix(string(b), "\ufeff"))
	if token == "" { // the mount would fall back to the cluster key, with full access
		return "", usage("token file %s is empty", file).WithHint("create a token with `agentdrive token create`")
	}
	return token, nil
}

// modeOf reads --read-only and --append-only; of both the stricter counts.
func modeOf(readOnly, appendOnly bool) meta.MountMode {
	switch {
	case readOnly:
		return meta.ReadOnly
	case appendOnly:
		return meta.AppendOnly
	}
	return meta.ReadWrite
}

// sessionDir holds the session files of the mounts in a registry's directory.
func sessionDir(registry string) string { return filepath.Join(registry, "sessions") }
