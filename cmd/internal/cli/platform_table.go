package cli

import (
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/region"
)

// Flags of the control plane.
var (
	apiFlag     = Flag{Name: "api", Type: Address, Value: "HOST:PORT", Default: plane.DefaultAPI, Help: "where the REST API answers"}
	gatewayFlag = Flag{Name: "gateway", Type: Address, Value: "HOST:PORT", Default: plane.DefaultGateway, Help: "where sandboxes answer"}
	// gatewayURLFlag is for a proxy that ends TLS.
	gatewayURLFlag = Flag{Name: "gateway-url", Type: Text, Value: "URL", Help: "where clients reach the gateway, if not at its address: that of a proxy before it, such as https://run.example.org"}
	netAdminFlag   = Flag{Name: "no-net-admin", Help: "refuse sandboxes that ask for iptables or tun (extraArgs), which bring more of the host's kernel into their reach"}
	lifetimeFlag   = Flag{Name: "max-lifetime", Type: Text, Value: "TIME", Help: "end sandboxes so long after their creation, like 7d, whatever they ask for; also those that there are (default: never)"}
	regionsFlag    = Flag{Name: "regions", Type: Text, Value: "NAME[=ALIAS...],...", Default: region.Default, Help: "regions that clients may name, the default one first; programs written for another installation find theirs by an alias, such as local=us-was-1"}
)

func envCommand() *Command {
	return &Command{
		Name: "env", Run: runEnv, Summary: "print what clients of the platform need to know",
		Help: `Prints shell exports for the control plane of the data directory: URLs, workspace, development key, region. The public clients @blaxel/core (npm), blaxel (PyPI) and the tool bl work with them as they are; bl wants "bl login default" before it mounts drives. Run it again as often as you like.

The Python client has no setting for its URLs. PYTHONPATH gets a directory with a file that Python runs at its start; it sets the client's URLs from the same variables and changes nothing else.`,
		Flags:    []Flag{dataFlag},
		Examples: []Example{{`eval "$(agentdrive env)"`, "in a shell, before programs that use the clients"}},
	}
}

func controlplaneCommand() *Command {
	return &Command{
		Name: "controlplane", Run: runControlplane, Summary: "run the control plane and the agent of this host",
		Help: `"up" does this by itself. For a cluster formed by hand, run it on the host that shall run sandboxes, with the metaservers as --servers. It keeps its state in the cluster; running sandboxes and mounts survive its end, and it finds them again.

Only one may run for a cluster.`,
		Flags: []Flag{
			dataFlag, serversFlag, keyFlag, apiFlag, gatewayFlag, gatewayURLFlag, lifetimeFlag, netAdminFlag, regionsFlag, logLevelFlag, parentFlag,
			{Name: "api-fd", Type: Number, Value: "FD", Hidden: true},
			{Name: "gateway-fd", Type: Number, Value: "FD", Hidden: true},
		},
		Examples: []Example{{"agentdrive controlplane --servers ms1:7001,ms2:7001,ms3:7001 --data /srv/ad", ""}},
	}
}

func sandboxCommands() []*Command {
	name := []Arg{{Name: "NAME", Help: "name of the sandbox"}}
	timeout := timeoutFlag("the control plane must answer by then")
	return []*Command{
		{
			Name: "sandbox create", Run: runSandboxCreate, Summary: "create a sandbox and wait until it can be used",
			Args: []Arg{{Name: "NAME", Optional: true, Help: "its name; without one it gets one"}},
			Flags: []Flag{
				dataFlag,
				{Name: "image", Type: Text, Value: "NAME", NoEnv: true, Help: "what it is made of (default: blaxel/base-image:latest)"},
				{Name: "memory", Type: Number, Value: "MIB", NoEnv: true, Help: "memory in MiB; half of it may be files (default: 4096)"},
				{Name: "env", Short: "e", Type: Pairs, Value: "NAME=VALUE", NoEnv: true, Help: "environment of its processes; again for more"},
				{Name: "label", Short: "l", Type: Pairs, Value: "NAME=VALUE", NoEnv: true, Help: "label, for permissions of drives; again for more"},
				{Name: "drive", Short: "d", Type: Pairs, Value: "DRIVE[/PATH]=DIR", NoEnv: true, Help: "mount a drive, or a subtree of it, on this directory of the sandbox; again for more"},
				{Name: "ttl", Type: Text, Value: "TIME", NoEnv: true, Help: "end it after this time, like 30m, 24h, 2w"},
				{Name: "if-not-exists", NoEnv: true, Help: "succeed when there is one of that name already"},
				timeout,
			},
			Examples: []Example{
				{"agentdrive sandbox create s1 --memory 512 --label env=dev", ""},
				{"agentdrive sandbox create s1 --drive demo=/mnt/demo --if-not-exists", "with the whole drive demo"},
			},
		},
		{Name: "sandbox list", Run: runSandboxList, Summary: "list sandboxes", Flags: []Flag{dataFlag, timeout}},
		{
			Name: "sandbox exec", Run: runSandboxExec, Summary: "run a command in a sandbox",
			Help:     `Prints what the command prints, as it comes, and exits with its exit code. One argument is a line for the shell; several are a command and its arguments.`,
			Args:     append(name[:1:1], Arg{Name: "COMMAND", Many: true, Help: "the command; put -- before it if it has flags"}),
			Flags:    []Flag{dataFlag, {Name: "dir", Type: Text, Value: "DIR", NoEnv: true, Help: "working directory"}},
			Examples: []Example{{"agentdrive sandbox exec s1 -- ls -l /", ""}, {"agentdrive sandbox exec s1 'echo $HOME | wc -c'", ""}},
		},
		{
			Name: "sandbox delete", Run: runSandboxDelete, Summary: "delete a sandbox and all its data", Args: name,
			Help: `Drives that are mounted in it are flushed first and keep their data.`, Flags: []Flag{dataFlag, timeout},
		},
	}
}
