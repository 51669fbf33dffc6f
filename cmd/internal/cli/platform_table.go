package cli

import (
	"slices"

	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/region"
)

func regionFlag(p *string) Flag {
	return Flag{Name: "region", To: stringVar(p), Value: "NAME", NoEnv: true, Help: "region (default: the first configured region)"}
}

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
		{
			Name: "standby-after", To: stringVar(&o.standbyAfter), Value: "TIME",
			Help: `freeze sandboxes after this time without requests, or "off" (default: 15s if "up" creates the cluster, otherwise off)`,
		},
	}
}

func envCommand(in *Input) *Command {
	return &Command{
		Name: "env", Run: runEnv, Summary: "print environment variables for the SDKs",
		Help: `Prints shell exports with the control plane's URLs, the workspace, the region and an API key: that of your account, or
the development key of a local cluster. The @blaxel/core (npm) and blaxel (PyPI) SDKs and the bl tool then work unmodified. Run "bl login
default" before mounting drives with bl.

The Python SDK has no URL setting, so a directory is added to PYTHONPATH with a startup hook that sets the SDK's
URLs from these variables.`,
		Flags:    []Flag{in.dataFlag()},
		Examples: []Example{{`eval "$(agentdrive env)"`, "configure the current shell"}},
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

func sandboxCommands(in *Input) []*Command {
	o := new(sandboxOptions)
	name := []Arg{{Name: "NAME", Help: "name of the sandbox"}}
	timeout := in.timeoutFlag("the control plane")
	return []*Command{
		{
			Name: "sandbox create", Run: o.runSandboxCreate, Summary: "create a sandbox and wait until it is ready",
			Args: []Arg{{Name: "NAME", Optional: true, Help: "name of the sandbox (default: generated)"}},
			Flags: []Flag{
				in.dataFlag(),
				{Name: "image", To: stringVar(&o.image), Value: "NAME", NoEnv: true, Help: "image to run (default: blaxel/base-image:latest)"},
				{
					Name: "memory", To: mebibytesVar(&o.memory), Value: "SIZE", NoEnv: true,
					Help: "memory limit, such as 2G, or a number of MiB; files outside drives can use half of it (default: 4G)",
				},
				{
					Name: "storage", To: mebibytesVar(&o.storage), Value: "SIZE", NoEnv: true,
					Help: "keep the sandbox's own files on a volume of this size, so that they survive a restart of the host (default: in memory)",
				},
				{
					Name: "env", Short: "e", To: pairsVar(&o.env, "NAME=VALUE"), Value: "NAME=VALUE",
					NoEnv: true, Help: "set an environment variable (repeatable)",
				},
				{
					Name: "label", Short: "l", To: pairsVar(&o.label, "NAME=VALUE"), Value: "NAME=VALUE",
					NoEnv: true, Help: "set a label for drive permissions to match (repeatable)",
				},
				{
					Name: "drive", Short: "d", To: pairsVar(&o.drive, "DRIVE[/PATH]=DIR"), Value: "DRIVE[/PATH]=DIR", NoEnv: true,
					Help: "mount a drive or subtree at DIR in the sandbox; DRIVE@SNAPSHOT is read-only (repeatable)",
				},
				{
					Name: "drive-fork", To: pairsVar(&o.driveFork, "DRIVE[/PATH]=DIR"), Value: "DRIVE[/PATH]=DIR", NoEnv: true,
					Help: "like --drive, but mount a new fork of DRIVE or DRIVE@SNAPSHOT, which is named DRIVE-NAME and outlives the sandbox (repeatable)",
				},
				{Name: "acl", To: boolVar(&o.acl), NoEnv: true, Help: "store and enforce POSIX ACLs on these drives"},
				{Name: "inotify", To: boolVar(&o.inotify), NoEnv: true, Help: "raise inotify events when other mounts change these drives"},
				{
					Name: "volume", To: pairsVar(&o.volume, "NAME=DIR[:ro]"), Value: "NAME=DIR[:ro]",
					NoEnv: true, Help: "attach a volume at DIR in the sandbox (repeatable)",
				},
				regionFlag(&o.region),
				{Name: "ttl", To: stringVar(&o.ttl), Value: "TIME", NoEnv: true, Help: "terminate the sandbox after this time, such as 30m, 24h or 2w"},
				{Name: "if-not-exists", To: boolVar(&o.ifNotExists), NoEnv: true, Help: "succeed if the sandbox already exists"},
				timeout,
			},
			Examples: []Example{
				{"agentdrive sandbox create s1 --memory 512 --label env=dev", ""},
				{"agentdrive sandbox create s1 --drive demo=/mnt/demo --if-not-exists", "with the whole drive demo"},
				{"agentdrive sandbox create s1 --drive-fork demo=/work", "with its own copy, the drive demo-s1"},
			},
		},
		{Name: "sandbox list", Run: runSandboxList, Summary: "list sandboxes", Flags: []Flag{in.dataFlag(), timeout}},
		{
			Name: "sandbox exec", Run: o.runSandboxExec, Summary: "run a command in a sandbox",
			Help: `Streams the command's output byte for byte and exits with its exit code. A single argument is
run by the shell; several are a program and its arguments. If the connection is lost, the command keeps running.

Standard input is forwarded if it is a pipe or a file. Use --no-stdin inside a loop that reads standard input
itself.

With --json, up to 128 MiB of each stream is returned in the result. Output that is not UTF-8 is also returned
as stdoutBase64 or stderrBase64.`,
			Args: append(name[:1:1], Arg{Name: "COMMAND", Many: true, Help: "the command; put -- before it if it has flags"}),
			Flags: []Flag{
				in.dataFlag(), {
					Name: "dir", To: stringVar(&o.dir), Value: "DIR", NoEnv: true, Help: "working directory",
				}, {Name: "no-stdin", To: boolVar(&o.noStdin), NoEnv: true, Help: "do not read standard input, as with ssh -n"},
			},
			Examples: []Example{{"agentdrive sandbox exec s1 -- ls -l /", ""}, {"agentdrive sandbox exec s1 'echo $HOME | wc -c'", ""}},
		},
		{
			Name: "sandbox connect", Run: o.runSandboxConnect, Summary: "open an interactive shell in a sandbox", Args: name,
			Help: `Exits with the shell's exit code. If the connection is lost, the shell keeps running for 10
minutes, and --session reconnects to it.`,
			Flags: []Flag{
				in.dataFlag(),
				{Name: "dir", To: stringVar(&o.dir), Value: "DIR", NoEnv: true, Help: "working directory"},
				{Name: "shell", To: stringVar(&o.shell), Value: "PROGRAM", NoEnv: true, Help: "shell to run (default: the sandbox's $SHELL, bash or sh)"},
				{Name: "session", To: stringVar(&o.session), Value: "ID", NoEnv: true, Help: "join this terminal session, or start it (default: a new one)"},
			},
			Examples: []Example{{"agentdrive sandbox connect s1", ""}},
		},
		{
			Name: "sandbox delete", Run: runSandboxDelete, Summary: "delete a sandbox and all its data", Args: name,
			Help:  `Its drives and persistent volumes are flushed first and keep their data. Its snapshots stay; NAME@SNAPSHOT deletes one.`,
			Flags: []Flag{in.dataFlag(), timeout},
		},
	}
}
