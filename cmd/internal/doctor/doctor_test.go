package doctor

import (
	"errors"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/fstest"

	"agentdrive/fuseclient/kernel"
)

// healthy is a host with everything.
func healthy() Host {
	return Host{
		Release: "6.18.4-test", Root: true, UserConf: "#x\nuser_allow_other\n",
		Sys: fstest.MapFS{
			"proc/sys/fs/fuse/max_pages_limit": {Data: []byte("256\n")},
			"proc/sys/vm/max_map_count":        {Data: []byte("1048576\n")},
			"sys/fs/cgroup/cgroup.controllers": {Data: []byte("cpu memory pids\n")},
		},
		Resolve:  func() (string, bool, error) { return "relayed", true, nil },
		Connect:  func() error { return nil },
		Execute:  func() error { return nil },
		Share:    func() error { return nil },
		OpenFUSE: func() error { return nil },
		Mount:    func() (kernel.Offer, error) { return kernel.Offer{Resend: true, MapsIDs: true, IncEpoch: true}, nil },
		Sandbox:  func() (bool, error) { return false, nil },
		Loop:     func() error { return nil },
		Run:      func(string, ...string) error { return nil },
		Find:     func(string) (string, bool) { return "/usr/bin/fusermount3", true },
		Free:     func() (uint64, uint64, error) { return 100 << 30, 200 << 30, nil },
	}
}

func TestHealthyHost(t *testing.T) {
	r := Examine(healthy())
	for _, f := range r.Findings {
		if f.State != OK || f.Todo != "" {
			t.Errorf("%+v", f)
		}
	}
	for _, f := range r.Features {
		if !f.Here {
			t.Errorf("%+v", f)
		}
	}
}

func TestFUSEForRootOnly(t *testing.T) {
	h := healthy()
	h.OpenFUSE = func() error { return &os.PathError{Op: "open", Path: "/dev/fuse", Err: syscall.EACCES} }
	findings := Examine(h).Findings
	if !slices.ContainsFunc(findings, func(f Finding) bool { return f.State == Missing && strings.Contains(f.Todo, "chmod 666 /dev/fuse") }) {
		t.Errorf("no finding names the device's mode: %+v", findings)
	}
}

func TestFindings(t *testing.T) {
	for _, c := range []struct {
		name    string
		change  func(*Host)
		finding string
		state   string
		missing int
	}{
		{"old kernel", func(h *Host) { h.Release = "4.19.0-27-amd64" }, "kernel", Missing, 1},
		{"no fuse", func(h *Host) { h.OpenFUSE = func() error { return errors.New("no such device") } }, "/dev/fuse", Missing, 1},
		{"default container", func(h *Host) { h.NoAdmin = true }, "user", Missing, 1},
		{"root without fusermount", func(h *Host) { h.Find = none }, "fusermount3", Note, 0},
		{"user without fusermount", func(h *Host) { h.Find, h.Root = none, false }, "fusermount3", Missing, 1},
		{"user may not allow others", func(h *Host) { h.Root, h.UserConf = false, "# user_allow_other" }, "allow-other", Note, 0},
		{"small requests", func(h *Host) {
			h.Sys = fstest.MapFS{"proc/sys/fs/fuse/max_pages_limit": {Data: []byte("32")}}
		}, "request size", Warn, 0},
		{"no limit file", func(h *Host) { h.Sys = fstest.MapFS{} }, "request size", Note, 0},
		{"few mappings", func(h *Host) { h.Sys = fstest.MapFS{"proc/sys/vm/max_map_count": {Data: []byte("1000")}} }, "memory maps", Warn, 0},
		{"fewer mappings than disk", func(h *Host) { h.Sys = fstest.MapFS{"proc/sys/vm/max_map_count": {Data: []byte("65530")}} }, "memory maps", Note, 0},
		{"dead name server", func(h *Host) {
			h.Resolve = func() (string, bool, error) { return "", true, errors.New("refused") }
		}, "name servers", Warn, 0},
		{"mount refused", func(h *Host) { h.Mount = refusedMount }, "mounts", Missing, 1},
		{"no EROFS", func(h *Host) { h.Sandbox = func() (bool, error) { return false, errors.New("no such device") } }, "sandboxes", Warn, 0},
		{"no loop devices", func(h *Host) { h.Loop = func() error { return errors.New("no such file") } }, "loop devices", Warn, 0},
		{"no buildah", func(h *Host) { h.Run = func(string, ...string) error { return errors.New("not found") } }, "buildah", Note, 0},
		{"no runc", func(h *Host) { h.Find = none }, "runc", Warn, 0},
		{"no cgroups", func(h *Host) { h.Sys = fstest.MapFS{} }, "cgroups", Warn, 0},
		{"no memory controller", func(h *Host) {
			h.Sys = fstest.MapFS{"sys/fs/cgroup/cgroup.controllers": {Data: []byte("cpu pids")}}
		}, "cgroups", Warn, 0},
		{"little space", func(h *Host) { h.Free = func() (uint64, uint64, error) { return 2 << 30, 9 << 30, nil } }, "free disk", Warn, 0},
		{"no space", func(h *Host) { h.Free = func() (uint64, uint64, error) { return 1 << 20, 9 << 30, nil } }, "free disk", Missing, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := healthy()
			c.change(&h)
			r := Examine(h)
			if r.Missing() != c.missing {
				t.Errorf("%d missing, want %d", r.Missing(), c.missing)
			}
			for _, f := range r.Findings {
				if f.Name == c.finding {
					if f.State != c.state || f.Detail == "" {
						t.Errorf("%+v, want state %s", f, c.state)
					}
					return
				}
			}
			t.Errorf("no finding %q in %+v", c.finding, r.Findings)
		})
	}
}

func none(string) (string, bool) { return "", false }

func refusedMount() (kernel.Offer, error) { return kernel.Offer{}, errors.New("permission denied") }

func TestFeaturesAreTried(t *testing.T) {
	h := healthy()
	h.Mount = func() (kernel.Offer, error) { return kernel.Offer{}, nil }
	h.Sandbox = func() (bool, error) { return true, nil }
	for _, f := range Examine(h).Features {
		if f.Here || !f.Tried {
			t.Errorf("%+v", f)
		}
	}
}

func TestFeaturesByKernel(t *testing.T) {
	for release, want := range map[string]string{
		"6.1.0-30-amd64": "", "6.9.1": "RESEND", "6.12": "RESEND,EROFS from files,FUSE idmapping",
		"6.16.0":  "RESEND,EROFS from files,FUSE idmapping,INC_EPOCH",
		"7.0-rc1": "RESEND,EROFS from files,FUSE idmapping,INC_EPOCH",
		"strange": "",
	} {
		h := healthy()
		h.Release, h.Root, h.Mount = release, false, refusedMount // nothing can be tried
		var got []string
		for _, f := range Examine(h).Features {
			if f.Here {
				got = append(got, f.Name)
			}
		}
		if strings.Join(got, ",") != want {
			t.Errorf("%s: %v, want %s", release, got, want)
		}
	}
}

func TestFreeOfMissingDirectory(t *testing.T) {
	free, total, err := ThisHost(t.TempDir() + "/not/there/yet").Free()
	if err != nil || total == 0 || free > total {
		t.Fatal(free, total, err)
	}
}
