//go:build linux

package cli

import (
	"slices"

	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/region"
)

// apiFlags are shared by up and controlplane, and saved by up.
func (o *platformOptions) apiFlags() []Flag {
	return []Flag{
		{Name: "api", To: addressVar(&o.api), Value: "HOST:PORT", Default: plane.DefaultAPI, Help: "listen address of the REST API"},
		{
			Name: "gateway", To: addressVar(&o.gateway), Value: "HOST:PORT", Default: plane.DefaultGateway,
			Help: "listen address of the sandbox gateway",
		},
		{
			Name: "gateway-url", To: stringVar(&o.gatewayURL), Value: "URL",
			Help: "public URL of the gateway if it is behind a proxy, such as https://run.example.org",
		},
		{
			Name: "max-lifetime", To: stringVar(&o.maxLifetime), Value: "TIME",
			Help: "maximum sandbox lifetime, such as 7d; also applies to existing sandboxes (default: unlimited)",
		},
		{
			Name: "no-net-admin", To: boolVar(&o.noNetAdmin),
			Help: "reject sandboxes that request iptables or tun (extraArgs), which expose more of the host kernel",
		},
		{
			Name: "regions", To: stringVar(&o.regions), Value: "NAME[=ALIAS...],...", Default: region.DefaultWithAliases,
			Help: "region names and their aliases; the first is the default region",
		},
	}
}

// edgeFlags are shared by up and controlplane, and saved by up.
func (o *platformOptions) edgeFlags() []Flag {
	return []Flag{
		{Name: "api-url", To: stringVar(&o.apiURL), Value: "URL", Help: "public URL of the API and the console, such as https://drive.example.org"},
		{Name: "api-tls", To: addressVar(&o.apiTLS), Value: "HOST:PORT", Help: "also serve the REST API over TLS at this address"},
		{Name: "gateway-tls", To: addressVar(&o.gatewayTLS), Value: "HOST:PORT", Help: "also serve the gateway and previews over TLS at this address"},
		{Name: "tls-cert", To: stringVar(&o.tlsCert), Value: "FILE", Help: "PEM certificate chain for --api-tls and --gateway-tls; reloaded when it changes"},
		{Name: "tls-key", To: stringVar(&o.tlsKey), Value: "FILE", Help: "PEM private key of --tls-cert"},
		{
			Name: "preview-domains", To: stringVar(&o.previewDomains), Value: "DOMAIN,...", Default: "preview.localhost",
			Help: "domains whose subdomains resolve to the gateway and serve previews; the first is the default",
		},
		{
			Name: "egress-addresses", To: stringVar(&o.egressAddresses), Value: "IP,...",
			Help: "IPv4 addresses or CIDR ranges of this host that workspaces can reserve for outbound traffic; at most 256",
		},
		{
			Name: "public-ips", To: stringVar(&o.publicIPs), Value: "IP,...",
			Help: "IPv4 addresses that the API reports for other outbound traffic (default: this host's public addresses)",
		},
		{
			Name: "pools", To: stringVar(&o.pools), Value: "[WORKSPACE@]IMAGE=COUNT[xMIB],...",
			Help: "keep sandboxes ready for faster starts, such as blaxel/base-image=8x512; the default memory is 4096 MiB",
		},
		{
			Name: "sandbox-runtime", To: stringVar(&o.sandboxRuntime), Value: "NAME", Default: "runc",
			Help: `runtime of new sandboxes, agents, functions and tasks: "runc", "runsc" for gVisor, or "vm" for QEMU`,
		},
		o.vm.kernelFlag(),
		{
			Name: "vm-accelerator", To: stringVar(&o.vm.accelerator), Value: "NAME", Default: "kvm",
			Help: `what runs virtual machines: "kvm", or "software" for emulation, which is slow and only for tests`,
		},
		{
			Name: "vm-cpu", To: stringVar(&o.vm.cpu), Value: "MODEL",
			Help: "QEMU's processor model for new virtual machines, such as Haswell-v4, so that their saved memory also loads on other hardware (default: host)",
		},
		{
			Name: "hibernate-after", To: stringVar(&o.vm.hibernateAfter), Value: "TIME", Default: "10m",
			Help: `move the memory of a sandbox's virtual machine to the cluster after this time in standby, or "off"`,
		},
		{
			Name: "region-locations", To: stringVar(&o.regionLocations), Value: "REGION=CONTINENT/COUNTRY,...",
			Help: "where the regions are, for location policies, such as local=eu/de",
		},
		{
			Name: "telemetry-size", To: stringVar(&o.telemetrySize), Value: "SIZE",
			Help: "disk space for traces, log records and request metrics (default: 256MiB)",
		},
		mountMemoryFlag(&o.mountMemory),
		{
			Name: "command-wait", To: stringVar(&o.commandWait), Value: "TIME",
			Help: "how long new sandboxes wait for the end of a command whose request has no timeout (default: 60s)",
		},
		{
			Name: "standby-after", To: stringVar(&o.standbyAfter), Value: "TIME",
			Help: `freeze sandboxes after this time without requests, or "off" (default: 15s if "up" creates the cluster, otherwise off)`,
		},
	}
}

func controlplaneCommand(in *Input) *Command {
	o := new(controlplaneOptions)
	return &Command{
		Name: "controlplane", Run: o.runControlplane, Daemon: true, Summary: "run the control plane and this host's sandbox agent",
		Help: `"agentdrive up" starts this automatically. In a multi-host cluster, run it on the sandbox host
and pass the metadata servers as --servers. Its state is stored in the cluster, and sandboxes and mounts keep
running while it restarts.

The first control plane of a cluster becomes its leader and runs all sandboxes. Further ones forward their
requests to the leader's --peer-listen address, but call models themselves. On Kubernetes they also reach
workloads themselves.`,
		Flags: slices.Concat([]Flag{in.dataFlag(), in.serversFlag(), in.keyFlag()}, o.apiFlags(), []Flag{
			in.logLevelFlag(), in.parentFlag(),
			{
				Name: "peer-listen", To: addressVar(&o.peerListen), Value: "HOST:PORT",
				Help: "address at which other replicas reach this one, over TLS with the cluster key",
			},
			{
				Name: "kubernetes", To: stringVar(&o.kubernetes), Value: "FILE",
				Help: "run workloads as pods, with the settings that the Helm chart writes; any replica can then become the leader",
			},
			{
				Name: "take-over", To: boolVar(&o.takeOver), NoEnv: true,
				Help: "become the leader and start all sandboxes again here; for when the leader's host is gone for good",
			},
			{Name: "api-fd", To: intVar(&o.apiFD), Value: "FD", Hidden: true},
			{Name: "gateway-fd", To: intVar(&o.gatewayFD), Value: "FD", Hidden: true},
			{Name: "api-tls-fd", To: intVar(&o.apiTLSFD), Value: "FD", Hidden: true},
			{Name: "gateway-tls-fd", To: intVar(&o.gatewayTLSFD), Value: "FD", Hidden: true},
		}, o.edgeFlags()),
		Examples: []Example{{"agentdrive controlplane --servers ms1:7001,ms2:7001,ms3:7001 --data /srv/ad", ""}},
	}
}
