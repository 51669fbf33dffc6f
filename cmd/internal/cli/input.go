package cli

import (
	"io"
	"time"
)

// Input is a parsed command line: its arguments, and the flags that many commands share.
// A command's own flags are in an options struct beside it.
type Input struct {
	Args []string

	data      string
	servers   []string
	key       string
	tokenFile string
	proxy     string
	workspace string
	timeout   time.Duration
	logLevel  string
	readyFD   int
	parentFD  int
	json      bool

	dataGiven, serversGiven, proxyGiven, timeoutGiven bool

	daemonAccount string // mountd.Config.Owner of a mount's daemon, which uses its account even though it has --data

	flags  []*flagValue // all flags of the command
	env    []string     // "K=V"
	stderr io.Writer
}

const (
	defaultData    = "./data"
	dataVariable   = envPrefix + "DATA"
	defaultTimeout = time.Minute // for commands without --timeout
)

func (in *Input) jsonFlag() Flag {
	return Flag{Name: "json", To: boolVar(&in.json), Help: "print the result as JSON, and errors as JSON on standard error"}
}

func (in *Input) dataFlag() Flag {
	return Flag{
		Name: "data", To: stringVar(&in.data), Given: &in.dataGiven, Value: "DIR", Default: defaultData,
		Help: "data directory of the local cluster and mounts",
	}
}

func (in *Input) serversFlag() Flag {
	return Flag{
		Name: "servers", To: addressesVar(&in.servers), Given: &in.serversGiven, Value: "HOST:PORT,...",
		Help: "metadata servers of a remote cluster",
	}
}

func (in *Input) keyFlag() Flag {
	return Flag{Name: "key", To: stringVar(&in.key), Value: "FILE", Help: "cluster key file (default: the local cluster's key)"}
}

func (in *Input) tokenFileFlag() Flag {
	return Flag{
		Name: "token-file", To: stringVar(&in.tokenFile), Value: "FILE",
		Help: `authenticate with a token from "token create" instead of the cluster key`,
	}
}

func (in *Input) proxyFlag() Flag {
	return Flag{
		Name: "proxy", To: stringVar(&in.proxy), Given: &in.proxyGiven, Value: "ADDRESS",
		Help: `reach the cluster through "agentdrive proxy" at HOST:PORT, unix:PATH or vsock:CID:PORT`,
	}
}

func (in *Input) timeoutFlag(what string) Flag {
	return Flag{
		Name: "timeout", To: durationVar(&in.timeout), Given: &in.timeoutGiven, Value: "TIME", Default: "60s",
		Help: "how long to wait for " + what,
	}
}

func (in *Input) logLevelFlag() Flag {
	return Flag{
		Name: "log-level", To: choiceVar(&in.logLevel, "debug", "info", "warn", "error"), Value: "LEVEL", Default: "info",
		Help: "minimum log level",
	}
}

func (in *Input) readyFlag() Flag {
	return Flag{Name: "ready-fd", To: intVar(&in.readyFD), Value: "FD", Hidden: true}
}

func (in *Input) parentFlag() Flag {
	return Flag{Name: "parent-fd", To: intVar(&in.parentFD), Value: "FD", Hidden: true}
}

// helpFlag is read by cobra.
func helpFlag() Flag {
	return Flag{Name: "help", Short: "h", To: boolVar(new(bool)), NoEnv: true, Help: "show help"}
}
