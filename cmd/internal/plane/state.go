package plane

import (
	"context"
	"time"

	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
	"agentdrive/internal/pathprobe"
	"agentdrive/metaserver/health"
)

// State is what runs beside the servers, as `status` shows it.
type State struct {
	ControlPlane Part      `json:"controlplane"`
	Node         Part      `json:"node"`
	Sandboxes    []Sandbox `json:"sandboxes"`
	Pools        []Pool    `json:"pools,omitempty"`
	// NoNetwork is set if this host runs sandboxes, but cannot connect them.
	NoNetwork *health.Problem `json:"no_network,omitempty"`
	// NoRuntime is set if no sandbox can start, although the operator has chosen a runtime or added an image.
	NoRuntime *health.Problem `json:"no_runtime,omitempty"`
	// HungDisk is set while the control plane's data directory hangs. Sandboxes is empty then.
	HungDisk *health.Problem `json:"hung_disk,omitempty"`
}

// States of a Part.
const (
	Up   = "up"
	Down = "down"
	Off  = "off" // it was not asked for, or this host cannot do it
)

// Part is the state of the control plane or of the agent of this host.
type Part struct {
	State string `json:"state"`
	Why   string `json:"why,omitempty"`
	Pid   int    `json:"pid,omitempty"`
	// Addresses of the control plane.
	API     string `json:"api,omitempty"`
	Gateway string `json:"gateway,omitempty"`
	// Its public URLs, if they are set.
	APIURL     string `json:"api_url,omitempty"`
	GatewayURL string `json:"gateway_url,omitempty"`
	// GatewayPaths says whether a proxy at GatewayURL rewrites paths. Look does not check that.
	GatewayPaths pathprobe.Result `json:"gateway_paths,omitempty"`
}

// Sandbox is a sandbox that this host runs.
type Sandbox struct {
	Name      string `json:"name"`
	Workspace string `json:"workspace"`
	State     string `json:"state"`
	Isolation string `json:"isolation"`
	// Weaker says what this host cannot give it.
	Weaker []string `json:"weaker,omitempty"`
	Drives []Drive  `json:"drives"`
}

// Pool is the state of an entry of --pools.
type Pool struct {
	Image     string `json:"image"`
	Workspace string `json:"workspace"`
	MemoryMiB int    `json:"memory"`
	Size      int    `json:"size"`
	Ready     int    `json:"ready"`
	Why       string `json:"why,omitempty"` // it cannot be filled
}

// Drive is a drive that is mounted in a sandbox.
type Drive struct {
	Drive string `json:"drive"`
	Path  string `json:"path"`
	Mount string `json:"mount"`
	Mode  string `json:"mode"`
}

// Operations of the control socket.
const (
	OpState = "state" // -> State, once it serves
	// OpEmpty ends all sandboxes of this host, flushing their drives first. They
	// are made anew after OpResume, or by the next process.
	OpEmpty  = "empty"
	OpResume = "resume"
)

// lookEvery is the pause between looks at a control plane that does not answer
// yet.
const lookEvery = 50 * time.Millisecond

// Ask returns the state of the control plane of d. errs.Unavailable: it does not
// run.
func (d Dir) Ask(ctx context.Context) (State, error) {
	var st State
	return st, ctl.Call(ctx, d.Socket(), OpState, nil, &st)
}

// Await waits until the control plane serves.
func (d Dir) Await(ctx context.Context) error {
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for {
		_, err := d.Ask(ctx)
		if !errs.Is(err, errs.Unavailable) {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return errs.E("up", errs.Timeout, "timed out waiting for the control plane", err).WithHint("check `agentdrive logs controlplane`")
		}
	}
}

// Look returns the state of the control plane of d, whatever it is.
func (d Dir) Look(ctx context.Context) State {
	c, err := d.Load()
	if errs.Is(err, errs.NotExist) {
		off := Part{State: Off, Why: "disabled by --no-controlplane"}
		return State{ControlPlane: off, Node: off, Sandboxes: []Sandbox{}}
	}
	if err == nil {
		var st State
		if st, err = d.Ask(ctx); err == nil {
			st.ControlPlane.API, st.ControlPlane.Gateway = c.API, c.Gateway
			st.ControlPlane.APIURL, st.ControlPlane.GatewayURL = c.APIURL, c.GatewayURL
			if st.Sandboxes == nil {
				st.Sandboxes = []Sandbox{}
			}
			return st
		}
	}
	down := Part{State: Down, Why: err.Error()}
	return State{ControlPlane: down, Node: down, Sandboxes: []Sandbox{}}
}

// Elsewhere is the state of a cluster that is not this host's.
func Elsewhere() State {
	p := Part{State: Off, Why: "not on this host"}
	return State{ControlPlane: p, Node: p, Sandboxes: []Sandbox{}}
}

// Empty ends all sandboxes of this host, until Resume. errs.Unavailable: nobody
// does it.
func (d Dir) Empty(ctx context.Context) error { return ctl.Call(ctx, d.Socket(), OpEmpty, nil, nil) }

// Resume makes those that Empty has ended anew.
func (d Dir) Resume(ctx context.Context) error { return ctl.Call(ctx, d.Socket(), OpResume, nil, nil) }

// OverlayMode is the Drive.Mode of an overlay.
const OverlayMode = "overlay"
