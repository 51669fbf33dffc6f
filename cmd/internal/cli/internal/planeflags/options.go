//go:build linux

// Package planeflags has the flags of the control plane, which `up` and `controlplane` share.
package planeflags

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"strconv"
	"strings"
	"syscall"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/mountflags"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/node/builder"
	"agentdrive/controlplane/region"
	sandboxes "agentdrive/controlplane/sandbox"
	"agentdrive/internal/errs"
)

// Options are shared by up and controlplane.
type Options struct {
	API, Gateway               string
	apiURL, gatewayURL         string
	APITLS, GatewayTLS         string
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
	noNetAdmin, allowNested    bool
}

// ListenOn opens the listener that a flag names.
func ListenOn(flag, addr string) (*net.TCPListener, error) {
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

// Config reads and checks the flags of the control plane that are no
// listeners.
func (o *Options) Config(in *cli.Input) (c plane.Config, err error) {
	c.Regions, c.GatewayURL = o.regions, strings.TrimRight(o.gatewayURL, "/")
	if _, err := region.Parse(c.Regions); err != nil {
		return c, err
	}
	if c.GatewayURL != "" {
		u, err := url.Parse(c.GatewayURL)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || u.RawQuery != "" || u.Fragment != "" {
			return c, cli.Usage("--gateway-url %s is not a valid URL; use a form like https://run.example.org", c.GatewayURL)
		}
	}
	c.MaxLifetime, c.NoNetAdmin, c.AllowNested = o.maxLifetime, o.noNetAdmin, o.allowNested
	if _, err := sandboxes.Lifetime(c.MaxLifetime); err != nil {
		return c, cli.Usage("--max-lifetime: %v", err)
	}
	if c.MountMemory, err = mountflags.ParseMemory(o.mountMemory); err != nil {
		return c, err
	}
	_, err = builder.LoadSettings(in.Data)
	err = errors.Join(err, o.readTLSFlags(&c), o.readAPIURL(&c), o.readPreviewDomains(&c), o.readStandby(&c), o.readCommandWait(&c),
		o.readRuntime(&c), o.readPools(&c), o.readLocations(&c), o.readTelemetrySize(&c),
		readAddresses("egress-addresses", o.egressAddresses, &c.EgressAddresses), readAddresses("public-ips", o.publicIPs, &c.PublicIPs))
	return c, err
}

// Args hands the same flags on to another process.
func (o *Options) Args() []string {
	args := []string{
		"--regions", o.regions, "--gateway-url", o.gatewayURL, "--max-lifetime", o.maxLifetime,
		fmt.Sprintf("--no-net-admin=%t", o.noNetAdmin), fmt.Sprintf("--allow-nested=%t", o.allowNested),
	}
	for _, f := range o.EdgeFlags() {
		if value := f.To.Text(); value != "" {
			args = append(args, "--"+f.Name, value)
		}
	}
	return args
}

// Accompany adds the control plane to a supervisor. Its listeners are the
// supervisor's, so that requests wait while it is started again; done closes
// them.
func Accompany(a *cli.App, in *cli.Input, o *Options, d cluster.Dir, s *cluster.Supervisor) (done func(), err error) {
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
		{"api", o.API}, {"gateway", o.Gateway}, {"api-tls", o.APITLS}, {"gateway-tls", o.GatewayTLS},
	} {
		flag := port.flag
		if port.addr == "" { // TLS is optional
			continue
		}
		l, err := ListenOn(flag, port.addr)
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
	c, err := o.Config(in)
	if err != nil {
		return nil, err
	}
	c.API, c.Gateway = Reachable(addrs[0]), Reachable(addrs[1])
	if err := p.Store(c); err != nil {
		return nil, err
	}
	s.Accompany(cluster.Beside{Name: "controlplane", Files: files, Args: append([]string{
		"controlplane", "--data", string(d), "--servers", strings.Join(s.Config().Metaservers(), ","), "--key", d.KeyFile(),
		"--api", addrs[0], "--gateway", addrs[1],
		"--log-level", in.LogLevel, "--json=false", "--parent-fd", strconv.Itoa(cluster.ParentFD),
	}, append(fds, o.Args()...)...)})
	return closeAll, nil
}

// Reachable is the address by which programs on this host reach a listener.
func Reachable(addr string) string {
	host, port, err := net.SplitHostPort(addr)
	if ip := net.ParseIP(host); err == nil && (host == "" || ip != nil && ip.IsUnspecified()) {
		return net.JoinHostPort("127.0.0.1", port)
	}
	return addr
}
