package cli

import (
	"io"
	"slices"
	"time"
)

// Input is a parsed command line: its arguments, and the flags that many commands share.
// A command's own flags are in an options struct beside it.
type Input struct {
	Args []string

	Data      string
	Servers   []string
	Key       string
	TokenFile string
	Workspace string
	Timeout   time.Duration
	LogLevel  string
	ReadyFD   int
	ParentFD  int
	JSON      bool

	TimeoutGiven bool
	OwnNode      bool // Data is that of the user's own node; see ChooseOwnNode

	usesHostCluster                     bool // see ChooseCluster
	proxy                               string
	dataGiven, serversGiven, proxyGiven bool

	DaemonAccount string // mountd.Config.Owner of a mount's daemon, which uses its account even though it has --data

	Flags  []*FlagValue // all flags of the command
	Env    []string     // "K=V"
	Stderr io.Writer
}

// Defaults and variables of the shared flags.
const (
	DefaultData    = "./data"
	DataVariable   = EnvPrefix + "DATA"
	defaultTimeout = time.Minute // for commands without --timeout
)

// JSONFlag is --json, which every command has.
func (in *Input) JSONFlag() Flag {
	return Flag{Name: "json", To: BoolVar(&in.JSON), Help: "print the result as JSON, and errors as JSON on standard error"}
}

// DataFlag is --data.
func (in *Input) DataFlag() Flag {
	return Flag{
		Name: "data", To: StringVar(&in.Data), Given: &in.dataGiven, Value: "DIR", Default: DefaultData,
		Help: "data directory of the local cluster and mounts",
	}
}

// ServersFlag is --servers.
func (in *Input) ServersFlag() Flag {
	return Flag{
		Name: "servers", To: AddressesVar(&in.Servers), Given: &in.serversGiven, Value: "HOST:PORT,...",
		Help: "metadata servers of a remote cluster",
	}
}

// KeyFlag is --key.
func (in *Input) KeyFlag() Flag {
	return Flag{Name: "key", To: StringVar(&in.Key), Value: "FILE", Help: "cluster key file (default: the local cluster's key)"}
}

// TokenFileFlag is --token-file.
func (in *Input) TokenFileFlag() Flag {
	return Flag{
		Name: "token-file", To: StringVar(&in.TokenFile), Value: "FILE",
		Help: `authenticate with a token from "token create" instead of the cluster key`,
	}
}

// ProxyFlag is --proxy.
func (in *Input) ProxyFlag() Flag {
	return Flag{
		Name: "proxy", To: StringVar(&in.proxy), Given: &in.proxyGiven, Value: "ADDRESS",
		Help: `reach the cluster through "agentdrive proxy" at HOST:PORT, unix:PATH or vsock:CID:PORT`,
	}
}

// TimeoutFlag is --timeout. Its help names what the command waits for.
func (in *Input) TimeoutFlag(what string) Flag {
	return Flag{
		Name: "timeout", To: DurationVar(&in.Timeout), Given: &in.TimeoutGiven, Value: "TIME", Default: "60s",
		Help: "how long to wait for " + what,
	}
}

// LogLevelFlag is --log-level.
func (in *Input) LogLevelFlag() Flag {
	return Flag{
		Name: "log-level", To: ChoiceVar(&in.LogLevel, "debug", "info", "warn", "error"), Value: "LEVEL", Default: "info",
		Help: "minimum log level",
	}
}

// ReadyFlag is the descriptor on which a daemon tells its parent that it is ready.
func (in *Input) ReadyFlag() Flag {
	return Flag{Name: "ready-fd", To: IntVar(&in.ReadyFD), Value: "FD", Hidden: true}
}

// ParentFlag is the descriptor by which a server notices the end of its supervisor.
func (in *Input) ParentFlag() Flag {
	return Flag{Name: "parent-fd", To: IntVar(&in.ParentFD), Value: "FD", Hidden: true}
}

// HelpFlag is read by cobra.
func HelpFlag() Flag {
	return Flag{Name: "help", Short: "h", To: BoolVar(new(bool)), NoEnv: true, Help: "show help"}
}

// AdminFlags returns the flags that choose a cluster, followed by more.
func (in *Input) AdminFlags(more ...Flag) []Flag {
	return append([]Flag{in.DataFlag(), in.ServersFlag(), in.KeyFlag()}, more...)
}

// PlaneFlags returns more, followed by the flags that choose a control plane.
func (in *Input) PlaneFlags(more ...Flag) []Flag {
	return slices.Concat(more, []Flag{in.DataFlag(), in.TimeoutFlag("the control plane")})
}
