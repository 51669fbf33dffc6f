//go:build linux

package cli

import (
	"cmp"
	"context"
	"errors"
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

type controlplaneOptions struct {
	platformOptions
	peerListen, kubernetes                   string
	takeOver                                 bool
	apiFD, gatewayFD, apiTLSFD, gatewayTLSFD int
}

// platformOptions are shared by up and controlplane.
type platformOptions struct {
	api, gateway               string
	apiURL, gatewayURL         string
	apiTLS, gatewayTLS         string
	tlsCert, tlsKey            string
	regions, regionLocations   string
	egressAddresses, publicIPs string
	previewDomains             string
	maxLifetime, standbyAfter  string
	commandWait, pools         string
	mountMemory                string
	sandboxRuntime             string
	telemetrySize              string
	vm                         vmOptions
	noNetAdmin                 bool
}

// listenOn opens the listener that a flag names.
func listenOn(flag, addr string) (*net.TCPListener, error) {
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
func (o *platformOptions) platformConfig(in *Input) (c plane.Config, err error) {
	c.Regions, c.GatewayURL = o.regions, strings.TrimRight(o.gatewayURL, "/")
	if _, err := region.Parse(c.Regions); err != nil {
		return c, err
	}
	if c.GatewayURL != "" {
		u, err := url.Parse(c.GatewayURL)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || u.RawQuery != "" || u.Fragment != "" {
			return c, usage("--gateway-url %s is not a valid URL; use a form like https://run.example.org", c.GatewayURL)
		}
	}
	c.MaxLifetime, c.NoNetAdmin = o.maxLifetime, o.noNetAdmin
	if _, err := sandboxes.Lifetime(c.MaxLifetime); err != nil {
		return c, usage("--max-lifetime: %v", err)
	}
	if c.MountMemory, err = parseMountMemory(o.mountMemory); err != nil {
		return c, err
	}
	_, err = builder.LoadSettings(in.data)
	err = errors.Join(err, o.readTLSFlags(&c), o.readAPIURL(&c), o.readPreviewDomains(&c), o.readStandby(&c), o.readCommandWait(&c),
		o.readRuntime(&c), o.readPools(&c), o.readLocations(&c), o.readTelemetrySize(&c),
		readAddresses("egress-addresses", o.egressAddresses, &c.EgressAddresses), readAddresses("public-ips", o.publicIPs, &c.PublicIPs))
	return c, err
}

// platformArgs hands the same flags on to another process.
func (o *platformOptions) platformArgs() []string {
	args := []string{
		"--regions", o.regions, "--gateway-url", o.gatewayURL, "--max-lifetime", o.maxLifetime,
		fmt.Sprintf("--no-net-admin=%t", o.noNetAdmin),
	}
	for _, f := range o.edgeFlags() {
		if value := f.To.text(); value != "" {
			args = append(args, "--"+f.Name, value)
		}
	}
	return args
}

// accompany adds the control plane to a supervisor. Its listeners are the
// supervisor's, so that requests wait while it is started again; done closes
// them.
func (a *App) accompany(in *Input, o *platformOptions, d cluster.Dir, s *cluster.Supervisor) (done func(), err error) {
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
	for _, port := range []struct{ flag, addr string }{
		{"api", o.api}, {"gateway", o.gateway}, {"api-tls", o.apiTLS}, {"gateway-tls", o.gatewayTLS},
	} {
		flag := port.flag
		if port.addr == "" { // TLS is optional
			continue
		}
		l, err := listenOn(flag, port.addr)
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
	c, err := o.platformConfig(in)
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
		"--log-level", in.logLevel, "--json=false", "--parent-fd", strconv.Itoa(cluster.ParentFD),
	}, append(fds, o.platformArgs()...)...)})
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

func (o *controlplaneOptions) runControlplane(ctx context.Context, a *App, in *Input) error {
	cluster.WatchParent(in.parentFD, func() { os.Exit(abandonedExit) })
	config, err := o.platformConfig(in)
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
	c := roles.ControlPlane{Data: d, Dir: plane.In(d), Servers: list, LogLevel: in.logLevel, LogFormat: a.logFormat(), Log: a.Stderr}
	c.KeyFile = cmp.Or(in.key, d.KeyFile())
	if c.Key, err = clusterKey(in); err != nil {
		return err
	}
	if c.API, err = inherit("api", o.api, o.apiFD); err != nil {
		return err
	}
	if c.Gateway, err = inherit("gateway", o.gateway, o.gatewayFD); err != nil {
		c.API.Close()
		return err
	}
	if o.apiTLS != "" { // and so is gatewayTLS
		if c.APITLS, err = inherit("api-tls", o.apiTLS, o.apiTLSFD); err != nil {
			return err
		}
		if c.GatewayTLS, err = inherit("gateway-tls", o.gatewayTLS, o.gatewayTLSFD); err != nil {
			return err
		}
	}
	if addr := o.peerListen; cluster.Wildcard(addr) {
		return usage("--peer-listen is %s, but must be an address that other replicas can dial", addr)
	} else if addr != "" {
		if c.Peer, err = listenOn("peer-listen", addr); err != nil {
			return err
		}
	}
	if c.Kubernetes, err = o.kubernetesSettings(config); err != nil {
		return err
	}
	c.TakeOver = o.takeOver || in.parentFD != 0 // `up` owns its cluster
	// What it starts must not keep its descriptors: they are locks and ports.
	if err := background.SealDescriptors(); err != nil {
		return err
	}
	c.Config = config
	c.Config.API, c.Config.Gateway = reachable(c.API.Addr().String()), reachable(c.Gateway.Addr().String())
	if in.parentFD == 0 { // otherwise `up` has written it
		if err := c.Dir.Store(c.Config); err != nil {
			return err
		}
	}
	return a.Deps.ControlPlane(ctx, c)
}

// inherit takes over a listener of the supervisor, or opens one.
func inherit(flag, addr string, fd int) (net.Listener, error) {
	if fd == 0 {
		return listenOn(flag, addr)
	}
	f := os.NewFile(uintptr(fd), flag)
	defer f.Close()
	l, err := net.FileListener(f)
	if err != nil {
		return nil, errs.E("controlplane", errs.IO, "--"+flag+"-fd", err)
	}
	return l, nil
}
