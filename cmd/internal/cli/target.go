package cli

import (
	"context"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"agentdrive/cmd/internal/session"
	"agentdrive/fuseclient/proxy"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

// Reach fills in the way to the servers and the credentials, which may limit the subtree and the mode.
func Reach(ctx context.Context, in *Input, t *session.Target) (err error) {
	if err := Route(in, t); err != nil {
		return err
	}
	if err := MayMount(ctx, in, t); err != nil {
		return err
	}
	if t.Account == nil && t.Token == "" && t.Key == nil {
		return Usage("--servers needs --key or --token-file")
	}
	return nil
}

// Route finds the metadata servers, or the proxy or the account that takes their place. A flag
// overrides the other's environment variable.
func Route(in *Input, t *session.Target) (err error) {
	if err := in.StartOwnNode(); err != nil {
		return err
	}
	if t.Account, err = in.Account(); t.Account != nil || err != nil {
		return err
	}
	switch {
	case in.proxy != "" && in.proxyGiven && in.serversGiven:
		return Usage("--proxy and --servers are mutually exclusive").WithHint("the proxy knows the servers")
	case in.proxy != "" && !in.serversGiven:
		t.Proxy = in.proxy
		_, err = proxy.NewNetwork(t.Proxy)
		return err
	}
	t.Servers, err = Servers(in)
	return err
}

// MayMount finds the token or the key that allows a session. A token says by itself
// what it is for. For an account it only asks what is allowed, since the session gets its own tokens.
func MayMount(ctx context.Context, in *Input, t *session.Target) (err error) {
	if t.Account != nil {
		ctx, cancel := context.WithTimeout(ctx, in.Timeout)
		defer cancel()
		grant, err := t.Account.Grant(ctx, t.Drive)
		if err != nil {
			return err
		}
		return limitToToken(t, grant.Token)
	}
	if t.Token, err = ReadToken(in); err != nil {
		return err
	}
	if t.Token == "" && t.Proxy != "" && in.Key == "" {
		return Usage("--proxy needs --token-file").WithHint("create a token on the host with `agentdrive token create`")
	}
	if t.Token == "" {
		t.Key, err = ClusterKey(in)
		return err
	}
	if file, err := os.Stat(in.TokenFile); err == nil && file.Mode().IsRegular() { // a pipe can be read only once
		t.NewToken = func(context.Context) (string, error) { return ReadToken(in) }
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

// ReadToken reads the file of --token-file, if there is one.
func ReadToken(in *Input) (string, error) {
	file := in.TokenFile
	if file == "" {
		return "", nil
	}
	b, err := os.ReadFile(file)
	if err != nil {
		return "", errs.E("mount.token", errs.NotExist, "", err).WithHint("create one with `agentdrive token create`")
	}
	token := strings.TrimSpace(strings.TrimPrefix(string(b), "\ufeff"))
	if token == "" { // the mount would fall back to the cluster key, with full access
		return "", Usage("token file %s is empty", file).WithHint("create a token with `agentdrive token create`")
	}
	return token, nil
}

// ModeOf reads --read-only and --append-only; of both the stricter counts.
func ModeOf(readOnly, appendOnly bool) meta.MountMode {
	switch {
	case readOnly:
		return meta.ReadOnly
	case appendOnly:
		return meta.AppendOnly
	}
	return meta.ReadWrite
}

// SessionDir holds the session files of the mounts in a registry's directory.
func SessionDir(registry string) string { return filepath.Join(registry, "sessions") }

// ActorFlag is --as, the name under which a drive's history records changes.
func ActorFlag(name *string) Flag {
	check := func(where, text string) (string, error) {
		if err := meta.CheckActor(text); err != nil {
			return "", Usage("%s: %v", where, err).WithHint(errs.HintOf(err))
		}
		return text, nil
	}
	return Flag{Name: "as", Value: "NAME", To: newStringValue(Text, name, check), NoEnv: true, Help: "record changes in the drive's history as AUTHOR:NAME, instead of a generated name"}
}

// RefuseHidden fails for the name of a drive that holds a volume.
func RefuseHidden(name string) error {
	if drive, _, _ := meta.SplitSnapshot(name); meta.IsHiddenDrive(drive) {
		return Usage("drive names of this form are reserved for volumes").WithHint("see `agentdrive volume --help`")
	}
	return nil
}

// CleanSubtree reads the value of --path.
func CleanSubtree(name string) (string, error) {
	if !strings.HasPrefix(name, "/") || slices.Contains(strings.Split(name, "/"), "..") {
		return "", Usage("--path is %q, but must begin with / and must not contain ..", name)
	}
	return path.Clean(name), nil
}

// DefaultS3 is the default address of the S3 endpoint.
const DefaultS3 = "127.0.0.1:7402"

// NameAt reads the argument NAME@SNAPSHOT, or NAME and the value of --at.
func NameAt(arg, at string, atGiven bool) (name, snapshot string, _ error) {
	name, snapshot, ok := meta.SplitSnapshot(arg)
	switch {
	case ok && atGiven:
		return name, "", Usage("name the snapshot with @ or with --at, not both")
	case atGiven:
		snapshot = strings.TrimPrefix(at, name+"@")
	case !ok:
		return name, "", nil
	}
	return name, snapshot, meta.CheckSnapshotName(snapshot)
}

// AppendOnlyHelp explains --append-only.
const AppendOnlyHelp = "allow only creating files and directories and appending to files"
