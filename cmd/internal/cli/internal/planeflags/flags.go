//go:build linux

package planeflags

import (
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/mountflags"
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/region"
)

// APIFlags are shared by up and controlplane, and saved by up.
func (o *Options) APIFlags() []cli.Flag {
	return []cli.Flag{
		{Name: "api", To: cli.AddressVar(&o.API), Value: "HOST:PORT", Default: plane.DefaultAPI, Help: "listen address of the REST API"},
		{
			Name: "gateway", To: cli.AddressVar(&o.Gateway), Value: "HOST:PORT", Default: plane.DefaultGateway,
			Help: "listen address of the sandbox gateway",
		},
		{
			Name: "gateway-url", To: cli.StringVar(&o.gatewayURL), Value: "URL",
			Help: "public URL of the gateway if it is behind a proxy, such as https://run.example.org",
		},
		{
			Name: "max-lifetime", To: cli.StringVar(&o.maxLifetime), Value: "TIME",
			Help: "maximum sandbox lifetime, such as 7d; also applies to existing sandboxes (default: unlimited)",
		},
		{
			Name: "no-net-admin", To: cli.BoolVar(&o.noNetAdmin),
			Help: "reject sandboxes that request iptables or tun (extraArgs), and withhold raw sockets; all three expose more of the host kernel",
		},
		{
			Name: "allow-nested", To: cli.BoolVar(&o.allowNested),
			Help: "accept sandboxes that request to run bubblewrap or containers (sandbox create --nested), which expose more of the host kernel",
		},
		{
			Name: "regions", To: cli.StringVar(&o.regions), Value: "NAME[=ALIAS...],...", Default: region.DefaultWithAliases,
			Help: "region names and their aliases; the first is the default region",
		},
	}
}

// EdgeFlags are shared by up and controlplane, and saved by up.
func (o *Options) EdgeFlags() []cli.Flag {
	return []cli.Flag{
		{Name: "api-url", To: cli.StringVar(&o.apiURL), Value: "URL", Help: "public URL of the API and the console, such as https://drive.example.org"},
		{Name: "api-tls", To: cli.AddressVar(&o.APITLS), Value: "HOST:PORT", Help: "also serve the REST API over TLS at this address"},
		{Name: "gateway-tls", To: cli.AddressVar(&o.GatewayTLS), Value: "HOST:PORT", Help: "also serve the gateway and previews over TLS at this address"},
		{Name: "tls-cert", To: cli.StringVar(&o.tlsCert), Value: "FILE", Help: "PEM certificate chain for --api-tls and --gateway-tls; reloaded when it changes"},
		{Name: "tls-key", To: cli.StringVar(&o.tlsKey), Value: "FILE", Help: "PEM private key of --tls-cert"},
		{
			Name: "preview-domains", To: cli.StringVar(&o.previewDomains), Value: "DOMAIN,...", Default: "preview.localhost",
			Help: "domains whose subdomains resolve to the gateway and serve previews; the first is the default",
		},
		{
			Name: "egress-addresses", To: cli.StringVar(&o.egressAddresses), Value: "IP,...",
			Help: "IPv4 addresses or CIDR ranges of this host that workspaces can reserve for outbound traffic; at most 256",
		},
		{
			Name: "public-ips", To: cli.StringVar(&o.publicIPs), Value: "IP,...",
			Help: "IPv4 addresses that the API reports for other outbound traffic (default: this host's public addresses)",
		},
		{
			Name: "pools", To: cli.StringVar(&o.pools), Value: "[WORKSPACE@]IMAGE=COUNT[xMIB],...",
			Help: "keep sandboxes ready for faster starts, such as blaxel/base-image=8x512; the default memory is 4096 MiB",
		},
		{
			Name: "sandbox-runtime", To: cli.StringVar(&o.sandboxRuntime), Value: "NAME", Default: "runc",
			Help: `runtime of new sandboxes, agents, functions and tasks: "runc", "runsc" for gVisor, or "vm" for QEMU`,
		},
		KernelFlag(&o.vm.kernel),
		{
			Name: "vm-accelerator", To: cli.StringVar(&o.vm.accelerator), Value: "NAME", Default: "kvm",
			Help: `what runs virtual machines: "kvm", or "software" for emulation, which is slow and only for tests`,
		},
		{
			Name: "vm-cpu", To: cli.StringVar(&o.vm.cpu), Value: "MODEL",
			Help: "QEMU's processor model for new virtual machines, such as Haswell-v4, so that their saved memory also loads on other hardware (default: host)",
		},
		{
			Name: "hibernate-after", To: cli.StringVar(&o.vm.hibernateAfter), Value: "TIME", Default: "10m",
			Help: `move the memory of a sandbox's virtual machine to the cluster after this time in standby, or "off"`,
		},
		{
			Name: "region-locations", To: cli.StringVar(&o.regionLocations), Value: "REGION=CONTINENT/COUNTRY,...",
			Help: "where the regions are, for location policies, such as local=eu/de",
		},
		{
			Name: "telemetry-size", To: cli.StringVar(&o.telemetrySize), Value: "SIZE",
			Help: "disk space for traces, log records and request metrics (default: 256MiB)",
		},
		mountflags.MemoryFlag(&o.mountMemory),
		{
			Name: "command-wait", To: cli.StringVar(&o.commandWait), Value: "TIME",
			Help: "how long new sandboxes wait for the end of a command whose request has no timeout (default: 60s)",
		},
		{
			Name: "standby-after", To: cli.StringVar(&o.standbyAfter), Value: "TIME",
			Help: `freeze sandboxes after this time without requests, or "off" (default: 15s if "up" creates the cluster, otherwise off)`,
		},
	}
}
