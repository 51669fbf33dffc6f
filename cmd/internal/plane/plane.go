// Package plane is what programs of one host know about the control plane that
// `agentdrive up` runs beside the servers: where it answers, with which key, and
// how clients are told so.
//
//	controlplane/plane.json      where it answers (Config); written by `up`
//	controlplane/key             development key, 0600
//	controlplane/python/         makes the Python client find this installation
//	controlplane/inside/         what sandboxes see of the platform (node.InsideDir)
package plane

import (
	"crypto/rand"
	_ "embed"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/region"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
)

// Defaults of `agentdrive up`.
const (
	DefaultAPI     = "127.0.0.1:7400"
	DefaultGateway = "127.0.0.1:7401"
)

// Workspace is the one that exists from the start.
const Workspace = "default"

// Config says where a control plane answers.
type Config struct {
	API     string `json:"api"`     // host:port of the REST API, as clients reach it
	Gateway string `json:"gateway"` // the same of the run plane
	Regions string `json:"regions"` // see region.Parse
	// APIURL is where clients elsewhere reach the API, without /v0; "": at API.
	APIURL string `json:"api_url,omitempty"`
	// GatewayURL is where clients elsewhere reach the run plane; "": at Gateway.
	GatewayURL string `json:"gateway_url,omitempty"`
	// MaxLifetime of sandboxes: see sandbox.Lifetime.
	MaxLifetime string `json:"max_lifetime,omitempty"`
	// NoNetAdmin refuses sandboxes that would administer their network.
	NoNetAdmin bool `json:"no_net_admin,omitempty"`
	// AllowNested accepts sandboxes that may create namespaces and mount.
	AllowNested bool `json:"allow_nested,omitempty"`
	// EgressAddresses are the host's addresses that workspaces can reserve.
	EgressAddresses []netip.Addr `json:"egress_addresses,omitempty"`
	// PublicIPs are where other traffic comes from, as seen from outside.
	PublicIPs []netip.Addr `json:"public_ips,omitempty"`
	// GVisor starts new sandboxes with runsc.
	GVisor bool `json:"gvisor,omitempty"`
	// VM, unless nil, starts them in virtual machines.
	VM *VM `json:"vm,omitempty"`
	// PreviewDomains are those of previews' host names; the first is the default.
	PreviewDomains []string `json:"preview_domains,omitempty"`
	// TLSCert and TLSKey are the PEM files of the TLS listeners.
	TLSCert string `json:"tls_cert,omitempty"`
	TLSKey  string `json:"tls_key,omitempty"`
	// StandbyAfter is the idle time before a sandbox is frozen; 0 disables standby.
	StandbyAfter time.Duration `json:"standby_after,omitempty"`
	// Pools keep sandboxes ready on this host.
	Pools []node.Pool `json:"pools,omitempty"`
	// MountMemory is the budget of the mount daemon in bytes, or 0.
	MountMemory int `json:"mount_memory,omitempty"`
	// CommandWait is for platform.Config.
	CommandWait time.Duration `json:"command_wait,omitempty"`
	// RegionLocations is for region.Regions.WithLocations.
	RegionLocations string `json:"region_locations,omitempty"`
	// TelemetryBytes limits the stored traces, log records and metrics; 0 is the default.
	TelemetryBytes int64 `json:"telemetry_bytes,omitempty"`
	// Servers and KeyFile lead commands to the cluster, if that is not in the data directory.
	Servers []string `json:"servers,omitempty"`
	KeyFile string   `json:"key_file,omitempty"`
}

// VM has the settings of virtual machines.
type VM struct {
	Kernel   string `json:"kernel"`
	CPU      string `json:"cpu,omitempty"` // as in oci.VMConfig
	Emulated bool   `json:"emulated,omitempty"`
	// HibernateAfter is the time in standby before memory moves to the cluster; 0 is never.
	HibernateAfter time.Duration `json:"hibernate_after,omitempty"`
}

// Dir is the control plane's part of a data directory.
type Dir string

// In returns the part of a data directory.
func In(d cluster.Dir) Dir { return Dir(filepath.Join(string(d), "controlplane")) }

func (d Dir) join(name string) string { return filepath.Join(string(d), name) }

// Socket is the control socket of the process.
func (d Dir) Socket() string { return d.join("control.sock") }

// ConfigFile exists once a control plane has been started here.
func (d Dir) ConfigFile() string { return d.join("plane.json") }

// Store writes the configuration.
func (d Dir) Store(c Config) error {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return errs.E("controlplane.config", errs.IO, "", err)
	}
	return atomicfile.WriteJSON(d.ConfigFile(), c)
}

// Forget removes the configuration: there is no control plane.
func (d Dir) Forget() error {
	if err := os.Remove(d.ConfigFile()); err != nil && !errors.Is(err, os.ErrNotExist) {
		return errs.E("controlplane.config", errs.IO, "", err)
	}
	return nil
}

// Load reads the configuration. errs.NotExist: none was ever started there.
func (d Dir) Load() (Config, error) {
	var c Config
	err := atomicfile.ReadJSON("controlplane", d.ConfigFile(), &c, "`agentdrive up` recreates it")
	if errs.Is(err, errs.NotExist) {
		return c, errs.E("controlplane", errs.NotExist, "no control plane was started in "+filepath.Dir(string(d)), nil).
			WithHint("start one with `agentdrive up`, log in to one with `agentdrive login URL`, or select another directory with --data")
	}
	return c, err
}

// Key returns the development key, made the first time.
func (d Dir) Key() (string, error) {
	name := d.join("key")
	b, err := os.ReadFile(name)
	if err == nil {
		return strings.TrimSpace(string(b)), nil
	}
	if !errors.Is(err, os.ErrNotExist) {
		return "", errs.E("controlplane.key", errs.IO, "", err)
	}
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return "", errs.E("controlplane.key", errs.IO, "", err)
	}
	key := "bl_" + strings.ToLower(rand.Text())
	return key, atomicfile.Write(name, []byte(key+"\n")) // Write makes files 0600
}

//go:embed python/sitecustomize.py
var sitecustomize []byte

const sitecustomizeName = "sitecustomize.py"

// python writes what makes the Python client find this installation, and
// returns its directory.
func (d Dir) python() (string, error) { return writePython(d.join("python")) }

func writePython(dir string) (string, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", errs.E("controlplane.python", errs.IO, "", err)
	}
	name := filepath.Join(dir, sitecustomizeName)
	if b, err := os.ReadFile(name); err == nil && string(b) == string(sitecustomize) {
		return dir, nil
	}
	return dir, atomicfile.Write(name, sitecustomize)
}

// Inside makes the directory that sandboxes see as node.InsideDir. Their users may
// read it, whatever the umask is.
func (d Dir) Inside() (string, error) {
	dir := d.join("inside")
	python, err := writePython(filepath.Join(dir, node.PythonDir))
	if err != nil {
		return "", err
	}
	for name, mode := range map[string]os.FileMode{dir: 0o755, python: 0o755, filepath.Join(python, sitecustomizeName): 0o644} {
		if err := os.Chmod(name, mode); err != nil {
			return "", errs.E("controlplane.inside", errs.IO, "", err)
		}
	}
	return dir, nil
}

// Variable is an environment variable for clients.
type Variable struct{ Name, Value string }

// Environment lists what the public clients read. pythonPath is the present
// PYTHONPATH, which is kept except for the shims of other clusters.
func (d Dir) Environment(pythonPath string) ([]Variable, error) {
	c, err := d.Load()
	if err != nil {
		return nil, err
	}
	regions, err := region.Parse(c.Regions)
	if err != nil {
		return nil, err
	}
	client, err := d.Client()
	if err != nil {
		return nil, err
	}
	python, err := d.python()
	return client.environment(regions.Default(), python, pythonPath), err
}

func (c *Client) environment(region, python, pythonPath string) []Variable {
	paths := []string{python}
	for _, p := range filepath.SplitList(pythonPath) {
		if p != python && p != "" && !hasShim(p) {
			paths = append(paths, p)
		}
	}
	return []Variable{
		{"BL_API_URL", c.API},
		{"BL_RUN_URL", c.Gateway},
		{"BL_APP_URL", strings.TrimSuffix(c.API, "/v0")},
		{"BL_WORKSPACE", c.Workspace},
		{"BL_API_KEY", c.Key},
		{"BL_REGION", region},
		{"BL_DRIVE_REGION", region},
		// Otherwise the TypeScript client sends everything, with the key, to the
		// public platform when a region has the name of one there.
		{"BL_DISABLE_H2", "1"},
		{"PYTHONPATH", strings.Join(paths, string(filepath.ListSeparator))},
	}
}

// hasShim reports whether dir holds our sitecustomize.py, of any release.
func hasShim(dir string) bool {
	text, err := os.ReadFile(filepath.Join(dir, "sitecustomize.py"))
	return err == nil && strings.Contains(string(text), "Written by `agentdrive env`")
}
