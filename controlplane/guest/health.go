package guest

import (
	"runtime"
	"runtime/debug"
	"sync"
	"time"

	"agentdrive/controlplane/guest/process"
	"agentdrive/controlplane/node"
)

func (h *Handler) welcome(c *call) error {
	return c.reply(map[string]string{
		"message":       "This is a sandbox of Agent Drive",
		"description":   "Files are at /filesystem, processes at /process, servers in the sandbox at /port/{number}.",
		"documentation": "The public clients and their documentation describe this API.",
	})
}

// health describes this server as the protocol does, and tells the host by the
// fields of node.Health what else it must know.
func (h *Handler) health(c *call) error {
	commit, built := "unknown", "unknown"
	if info, ok := buildInfo(); ok {
		for _, s := range info.Settings {
			switch s.Key {
			case "vcs.revision":
				commit = s.Value
			case "vcs.time":
				built = s.Value
			}
		}
	}
	version := h.cfg.Version
	if version == "" {
		version = "dev"
	}
	upgrade := map[string]any{"status": "idle", "step": "none", "version": version}
	upgrades := h.cfg.Handover.upgrades()
	if h.upToDate.Load() { // clients wait until the count is positive
		upgrades = max(upgrades, 1)
	}
	if upgrades > 0 {
		upgrade["status"], upgrade["step"] = "completed", "completed"
	}
	up := time.Since(h.started)
	kept := h.kept()
	answer := map[string]any{
		"status": "ok", "version": version, "gitCommit": commit, "buildTime": built,
		"goVersion": runtime.Version(), "os": runtime.GOOS, "arch": runtime.GOARCH,
		"uptime": up.Round(time.Second).String(), "uptimeSeconds": up.Seconds(), "startedAt": h.started.UTC().Format(time.RFC3339),
		"upgradeCount": upgrades, "lastUpgrade": upgrade,
		"keepAliveProcesses": kept.Processes, "keptUntil": kept.Until,
	}
	if h.drives != (driveOptions{}) {
		answer["driveAcl"], answer["driveInotify"], answer["driveNoInotify"] = h.drives.acl, h.drives.inotify, h.drives.noInotify
	}
	if h.uid != nil {
		answer["driveUid"] = *h.uid
	}
	if h.gid != nil {
		answer["driveGid"] = *h.gid
	}
	return c.reply(answer)
}

// kept tells how long processes with keepAlive have used the sandbox.
func (h *Handler) kept() node.Health {
	var out node.Health
	for _, p := range h.processes.List() {
		i := p.Info()
		if !i.KeepAlive {
			continue
		}
		until := i.EndedAt
		if i.Status == process.Running {
			out.Processes++
			until = time.Now()
		}
		if until.After(out.Until) {
			out.Until = until
		}
	}
	return out
}

// buildInfo parses a list of all modules.
var buildInfo = sync.OnceValues(debug.ReadBuildInfo)
