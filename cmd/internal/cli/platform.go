package cli

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/url"
	"os"
	"strconv"
	"strings"
	"syscall"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
	"agentdrive/cmd/internal/roles"
	"agentdrive/controlplane/node/builder"
	"agentdrive/controlplane/region"
	sandboxes "agentdrive/controlplane/sandbox"
	"agentdrive/internal/daemon/background"
	"agentdrive/internal/errs"
)

// listenOn opens the listener that a flag names.
func listenOn(in *Input, flag string) (*net.TCPListener, error) {
	addr := in.text(flag)
	l, err := net.Listen("tcp", addr)
	if err == nil {
		return l.(*net.TCPListener), nil
	}
	kind, hint := errs.Usage, ""
	if strings.Contains(err.Error(), syscall.EADDRINUSE.Error()) {
		kind, hint = errs.Locked, fmt.Sprintf("choose another address with --%s HOST:PORT (port 0 picks a free one), or pass --no-controlplane", flag)
	}
	return nil, errs.E("", kind, fmt.Sprintf("--%s %s cannot be used", flag, addr), err).WithHint(hint)
}

// platformConfig reads and checks the flags of the control plane that are no
// listeners.
func platformConfig(in *Input) (c plane.Config, err error) {
	c.Regions, c.GatewayURL = in.text("regions"), strings.TrimRight(in.text("gateway-url"), "/")
	if _, err := region.Parse(c.Regions); err != nil {
		return c, err
	}
	if c.GatewayURL != "" {
		u, err := url.Parse(c.GatewayURL)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || u.RawQuery != "" || u.Fragment != "" {
			return c, usage("--gateway-url %s is not a valid URL; use a form like https://run.example.org", c.GatewayURL)
		}
	}
	c.MaxLifetime, c.NoNetAdmin = in.text("max-lifetime"), in.bool("no-net-admin")
	if _, err := sandboxes.Lifetime(c.MaxLifetime); err != nil {
		return c, usage("--max-lifetime: %v", err)
	}
	_, err = builder.LoadSettings(in.text("data"))
	err = cmp.Or(err, readTLSFlags(in, &c), readPreviewDomains(in, &c), readStandby(in, &c),
		readRuntime(in, &c), readLocations(in, &c), readTelemetrySize(in, &c),
		readAddresses(in, "egress-addresses", &c.EgressAddresses), readAddresses(in, "public-ips", &c.PublicIPs))
	return c, err
}

// platformArgs hands the same flags on to another process.
func platformArgs(in *Input) []string {
	args := []string{
		"--regions", in.text("regions"), "--gateway-url", in.text("gateway-url"), "--max-lifetime", in.text("max-lifetime"),
		fmt.Sprintf("--no-net-admin=%t", in.bool("no-net-admin")),
	}
	for _, f := range edgeFlags() {
		if value := in.text(f.Name); value != "" {
			args = append(args, "--"+f.Name, value)
		}
	}
	return args
}

// accompany adds the control plane to a supervisor. Its listeners are the
// supervisor's, so that requests wait while it is started again; done closes
// them.
func (a *App) accompany(in *Input, d cluster.Dir, s *cluster.Supervisor) (done func(), err error) {
	var open []interface{ Close() error }
	closeAll := func() {
		for _, f := range open {
			_ = f.Close() // nothing was written
		}
	}
	defer func() {
		if err != nil {
			closeAll()
		}
	}()
	var files []*os.File
	var addrs, fds []string
	for _, flag := range []string{"api", "gateway", "api-tls", "gateway-tls"} {
		if strings.HasSuffix(flag, "-tls") && in.text(flag) == "" {
			continue
		}
		l, err := listenOn(in, flag)
		if err != nil {
			return nil, err
		}
		open = append(open, l)
		f, err := l.File()
		if err != nil {
			return nil, errs.E("up", errs.IO, "--"+flag, err)
		}
		open = append(open, f)
		fds = append(fds, "--"+flag+"-fd", strconv.Itoa(cluster.BesideFD+len(files)))
		files, addrs = append(files, f), append(addrs, l.Addr().String())
	}
	p := plane.In(d)
	if _, err := p.Key(); err != nil {
		return nil, err
	}
	c, err := platformConfig(in)
	if err != nil {
		return nil, err
	}
	c.API, c.Gateway = reachable(addrs[0]), reachable(addrs[1])
	if err := p.Store(c); err != nil {
		return nil, err
	}
	s.Accompany(cluster.Beside{Name: "controlplane", Files: files, Args: append([]string{
		"controlplane", "--data", string(d), "--servers", strings.Join(s.Config().Metaservers(), ","), "--key", d.KeyFile(),
		"--api", addrs[0], "--gateway", addrs[1],
		"--log-level", in.text("log-level"), "--json=false", "--parent-fd", strconv.Itoa(cluster.ParentFD),
	}, append(fds, platformArgs(in)...)...)})
	return closeAll, nil
}

// reachable is the address by which programs on this host reach a listener.
func reachable(addr string) string {
	host, port, err := net.SplitHostPort(addr)
	if ip := net.ParseIP(host); err == nil && (host == "" || ip != nil && ip.IsUnspecified()) {
		return net.JoinHostPort("127.0.0.1", port)
	}
	return addr
}

func runControlplane(ctx context.Context, a *App, in *Input) error {
	cluster.WatchParent(in.number("parent-fd"), func() { os.Exit(abandonedExit) })
	config, err := platformConfig(in)
	if err != nil {
		return err
	}
	d, err := dataDir(in)
	if err != nil {
		return err
	}
	list, err := servers(in)
	if err != nil {
		return err
	}
	c := roles.ControlPlane{Data: d, Dir: plane.In(d), Servers: list, LogLevel: in.text("log-level"), LogFormat: logFormat(a), Log: a.Stderr}
	c.KeyFile = cmp.Or(in.text("key"), d.KeyFile())
	if c.Key, err = clusterKey(in); err != nil {
		return err
	}
	if c.API, err = inherit(in, "api"); err != nil {
		return err
	}
	if c.Gateway, err = inherit(in, "gateway"); err != nil {
		c.API.Close()
		return err
	}
	for flag, l := range map[string]*net.Listener{"api-tls": &c.APITLS, "gateway-tls": &c.GatewayTLS} {
		if in.text(flag) != "" {
			if *l, err = inherit(in, flag); err != nil {
				return err
			}
		}
	}
	if addr := in.text("peer-listen"); cluster.Wildcard(addr) {
		return usage("--peer-listen is %s, but must be an address that other replicas can dial", addr)
	} else if addr != "" {
		if c.Peer, err = listenOn(in, "peer-listen"); err != nil {
			return err
		}
	}
	if c.Kubernetes, err = kubernetesSettings(in, config); err != nil {
		return err
	}
	c.TakeOver = in.bool("take-over") || in.number("parent-fd") != 0 // `up` owns its cluster
	// What it starts must not keep its descriptors: they are locks and ports.
	if err := background.SealDescriptors(); err != nil {
		return err
	}
	c.Config = config
	c.Config.API, c.Config.Gateway = reachable(c.API.Addr().String()), reachable(c.Gateway.Addr().String())
	if in.number("parent-fd") == 0 { // otherwise `up` has written it
		if err := c.Dir.Store(c.Config); err != nil {
			return err
		}
	}
	return a.Deps.ControlPlane(ctx, c)
}

// inherit takes over a listener of the supervisor, or opens one.
func inherit(in *Input, flag string) (net.Listener, error) {
	fd := in.number(flag + "-fd")
	if fd == 0 {
		return listenOn(in, flag)
	}
	f := os.NewFile(uintptr(fd), flag)
	defer f.Close()
	l, err := net.FileListener(f)
	if err != nil {
		return nil, errs.E("controlplane", errs.IO, "--"+flag+"-fd", err)
	}
	return l, nil
}

func runEnv(_ context.Context, a *App, in *Input) error {
	d, err := dataDir(in)
	if err != nil {
		return err
	}
	var pythonPath string
	for _, kv := range a.Env {
		if v, ok := strings.CutPrefix(kv, "PYTHONPATH="); ok {
			pythonPath = v
		}
	}
	list, err := plane.In(d).Environment(pythonPath)
	if err != nil {
		return err
	}
	if a.json {
		out := map[string]string{}
		for _, v := range list {
			out[v.Name] = v.Value
		}
		return a.result(out, "")
	}
	var b strings.Builder
	for _, v := range list {
		fmt.Fprintf(&b, "export %s='%s'\n", v.Name, strings.ReplaceAll(v.Value, "'", `'\''`))
	}
	return a.print(b.String())
}
