//go:build linux

package planeflags

import (
	"context"
	"net/netip"
	"net/url"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/node/oci"
	"agentdrive/controlplane/region"
	"agentdrive/internal/errs"
	"agentdrive/internal/lazyregexp"
	"agentdrive/internal/units"
)

// readTLSFlags also makes the file names absolute, because they are saved.
func (o *Options) readTLSFlags(c *plane.Config) (err error) {
	given := 0
	for _, value := range []string{o.APITLS, o.GatewayTLS, o.tlsCert, o.tlsKey} {
		if value != "" {
			given++
		}
	}
	if given == 0 {
		return nil
	} else if given < 4 {
		return cli.Usage("TLS needs all of --api-tls, --gateway-tls, --tls-cert and --tls-key")
	}
	for _, file := range []*string{&o.tlsCert, &o.tlsKey} {
		if *file, err = filepath.Abs(*file); err != nil {
			return err
		}
	}
	c.TLSCert, c.TLSKey = o.tlsCert, o.tlsKey
	_, err = plane.TLSConfig(c.TLSCert, c.TLSKey, nil)
	return err
}

func (o *Options) readAPIURL(c *plane.Config) error {
	if o.apiURL == "" {
		return nil
	}
	c.APIURL = strings.TrimSuffix(strings.TrimRight(o.apiURL, "/"), "/v0")
	switch u, err := url.Parse(c.APIURL); {
	case err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || c.APIURL != u.Scheme+"://"+u.Host:
		return cli.Usage("--api-url %s is not a URL without a path; use a form like https://drive.example.org", o.apiURL)
	case c.APIURL == c.GatewayURL:
		return cli.Usage("--api-url and --gateway-url are the same; give the gateway another host name or port")
	case u.Scheme == "https" && !strings.HasPrefix(c.GatewayURL, "https:") && (c.GatewayURL != "" || o.GatewayTLS == ""):
		return cli.Usage("--api-url uses HTTPS, so clients refuse a gateway without it; set --gateway-url to a form like https://run.example.org")
	}
	return nil
}

var domainForm = lazyregexp.New(`^([a-z0-9-]{1,63}\.)*[a-z][a-z0-9-]{0,62}$`)

func (o *Options) readPreviewDomains(c *plane.Config) error {
	for text := range strings.SplitSeq(o.previewDomains, ",") {
		domain := strings.TrimPrefix(strings.TrimSuffix(strings.ToLower(strings.TrimSpace(text)), "."), "*.")
		if !domainForm().MatchString(domain) {
			return cli.Usage("--preview-domains: %.80q is not a domain; use a form like preview.example.org", text)
		}
		c.PreviewDomains = append(c.PreviewDomains, domain)
	}
	if gateway, err := url.Parse(c.GatewayURL); err == nil {
		if _, parent, _ := strings.Cut(strings.ToLower(gateway.Hostname()), "."); slices.Contains(c.PreviewDomains, parent) {
			return cli.Usage("--gateway-url is directly below the preview domain %s; give previews a domain of their own", parent)
		}
	}
	return nil
}

func (o *Options) readStandby(c *plane.Config) (err error) {
	if text := o.standbyAfter; text != "" && !strings.EqualFold(text, "off") {
		if c.StandbyAfter, err = units.ParseDuration(text); err != nil {
			return cli.Usage(`--standby-after: %v; use a time such as 15s, or "off"`, err)
		}
	}
	return nil
}

// DefaultStandby enables standby for a new cluster only: the users of an existing
// one may rely on background processes that keep running.
func (o *Options) DefaultStandby(d cluster.Dir) {
	if _, err := cluster.Load(d); errs.Is(err, errs.NotExist) && o.standbyAfter == "" {
		o.standbyAfter = "15s"
	}
}

func (o *Options) readRuntime(c *plane.Config) error {
	vm, err := o.vm.read()
	if err != nil {
		return err
	}
	switch name := strings.ToLower(strings.TrimSpace(o.sandboxRuntime)); name {
	case "runc":
	case "vm":
		c.VM = vm
		vm.Kernel, err = oci.VMConfig{Kernel: vm.Kernel, CPU: vm.CPU, Emulated: vm.Emulated}.Check(context.Background())
		return err
	case "runsc", "gvisor":
		c.GVisor = true
		if _, err := exec.LookPath("runsc"); err != nil {
			return cli.Usage("--sandbox-runtime %s: runsc is not in PATH; install gVisor, or use runc", name)
		}
	default:
		return cli.Usage(`--sandbox-runtime: %.40q is not a runtime; use "runc", "runsc" or "vm"`, name)
	}
	return nil
}

func (o *Options) readLocations(c *plane.Config) error {
	c.RegionLocations = o.regionLocations
	regions, err := region.Parse(c.Regions)
	if err == nil {
		_, err = regions.WithLocations(c.RegionLocations)
	}
	return err
}

func (o *Options) readTelemetrySize(c *plane.Config) error {
	if text := o.telemetrySize; text != "" {
		size, err := units.ParseSize(text)
		if err != nil || size < 16<<20 || size > 16<<30 {
			return cli.Usage("--telemetry-size: %.40q is not a size from 16MiB to 16GiB", text)
		}
		c.TelemetryBytes = int64(size)
	}
	return nil
}

const maxAddresses = 256

// readAddresses reads a list of IPv4 addresses and ranges.
func readAddresses(flag, list string, to *[]netip.Addr) error {
	for text := range strings.FieldsSeq(strings.ReplaceAll(list, ",", " ")) {
		if !strings.Contains(text, "/") {
			text += "/32"
		}
		p, err := netip.ParsePrefix(text)
		if err != nil || !p.Addr().Is4() || !p.Addr().IsGlobalUnicast() || p != p.Masked() {
			return cli.Usage("--%s: %.60q is not an IPv4 unicast address or range; use a form like 203.0.113.7 or 203.0.113.8/29",
				flag, strings.TrimSuffix(text, "/32"))
		}
		for a := p.Addr(); p.Contains(a); a = a.Next() {
			if !slices.Contains(*to, a) {
				*to = append(*to, a)
			}
			if len(*to) > maxAddresses {
				return cli.Usage("--%s has more than %d addresses", flag, maxAddresses)
			}
		}
	}
	return nil
}

func (o *Options) readCommandWait(c *plane.Config) (err error) {
	if o.commandWait != "" {
		if c.CommandWait, err = units.ParseDuration(o.commandWait); err != nil || c.CommandWait <= 0 {
			return cli.Usage("--command-wait is %.40q, but must be a time such as 90s or 10m", o.commandWait)
		}
	}
	return nil
}
