package guest

import (
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/controlplane/guest/children"
	"agentdrive/controlplane/guest/internal/terminal"
	"agentdrive/controlplane/guest/process"
	"agentdrive/controlplane/guest/search"
	"agentdrive/controlplane/internal/keepalive"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// Config says how to serve a sandbox. The zero value of each field but Socket
// is a good default.
type Config struct {
	Socket string // unix socket of the host's gateway, replaced if it exists
	// Listener is a socket that the host has opened already, instead of Socket;
	// Run closes it.
	Listener net.Listener
	Doors    []Door       // forwarding listeners that Run opens
	Listen   string       // TCP address inside the sandbox, usually ":8080"; "" is none
	Dir      string       // base of relative paths; "" is the current directory
	Shell    string       // runs commands with -c; "" is $SHELL or, failing that, sh, if the image has it
	Version  string       // told by /health
	Work     node.Work    // what Run starts beside the API
	Refusals io.Writer    // where Run tells the host that it cannot start (node.Refuse); may be nil
	Log      *slog.Logger // nil discards
	// MCPBridge is the command that serves the stdio MCP server in its further arguments.
	MCPBridge []string
	// Upgrade is the program that POST /upgrade executes; "" refuses that. Handover
	// is from TakeHandover.
	Upgrade  string
	Handover *Handover

	Grace         time.Duration // between SIGTERM and the end, for the processes; default 10 s
	MaxWait       time.Duration // longest silent wait of a request without a timeout; default 60 s
	Keepalive     time.Duration // of log and watch streams; default 15 s
	ExecKeepalive time.Duration // of streaming execution; default 5 s
}

// withDefaults fills in what was left out.
func (c Config) withDefaults() (Config, error) {
	if c.Dir == "" {
		dir, err := os.Getwd()
		if err != nil {
			return c, errs.E("guest", errs.IO, "no working directory", err)
		}
		c.Dir = dir
	}
	for _, shell := range []string{os.Getenv("SHELL"), "/bin/sh"} {
		if _, err := os.Stat(shell); c.Shell == "" && err == nil {
			c.Shell = shell
		}
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	if text := os.Getenv(node.CommandWaitVariable); text != "" && c.MaxWait == 0 {
		var err error
		if c.MaxWait, err = time.ParseDuration(text); err != nil || c.MaxWait <= 0 {
			return c, errs.Invalidf("%s is %.40q, but must be a time such as 90s or 10m", node.CommandWaitVariable, text)
		}
	}
	for _, d := range []struct {
		field *time.Duration
		value time.Duration
	}{{&c.Grace, 10 * time.Second}, {&c.MaxWait, time.Minute}, {&c.Keepalive, keepalive.Interval}, {&c.ExecKeepalive, 5 * time.Second}} {
		if *d.field == 0 {
			*d.field = d.value
		}
	}
	return c, nil
}

// Handler serves the sandbox API. It owns the processes that it starts.
type Handler struct {
	cfg       Config
	started   time.Time
	routes    []route
	children  *children.Set
	processes *process.Manager
	user      *process.User // runs the API's processes; nil is root
	uid, gid  *uint32       // of driveOwner
	drives    driveOptions
	engine    search.Engine
	uploads   uploads
	monitors  monitors
	entry     entrypointState
	announced *announcedMounts
	edits     pastEdits
	upgrading sync.Mutex
	upToDate  atomic.Bool // an upgrade found nothing to replace
	terminals terminal.Sessions
	mcp       func() http.Handler
	ports     http.Handler // the proxy to servers in the sandbox
}

// NewHandler returns the API without a listener. Call Close when it is not
// needed any more.
func NewHandler(cfg Config) (*Handler, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	user, err := workUser(cfg.Work.User)
	if err != nil {
		return nil, err
	}
	h := &Handler{cfg: cfg, started: time.Now(), children: children.New(), ports: newPortProxy(), user: user}
	if h.drives, err = parseDriveOptions(os.Getenv(driveOptionsVariable)); err != nil {
		return nil, err
	}
	if h.uid, h.gid, err = driveOwner(user); err != nil {
		return nil, err
	}
	h.processes = process.NewManager(h.children, cfg.Shell, process.DefaultLogLimit)
	if cfg.Handover != nil {
		h.processes.Resume(cfg.Handover.Processes)
	}
	h.engine = search.New(h.children)
	h.terminals.Children, h.mcp = h.children, sync.OnceValue(h.newMCP)
	h.routes, h.announced = h.table(), newAnnouncedMounts(cfg.Work.Mounts)
	return h, nil
}
