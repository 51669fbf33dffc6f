package doctor

import (
	"cmp"
	"io/fs"
	"slices"
	"strings"

	"agentdrive/internal/errs"
)

// sandboxes reports nothing as Missing, because drives work without them. It returns
// whether it has mounted an image without a loop device, or nil if it may not try.
func (h Host) sandboxes(add adder) (fromFiles *bool) {
	if !h.Root || h.NoAdmin {
		add("sandboxes", Note, "not checked; they need root with CAP_SYS_ADMIN, and Linux 5.19 or newer", "")
		return nil
	}
	if path, found := h.Find("runc"); found {
		add("runc", OK, path, "")
	} else {
		add("runc", Warn, "not found; sandboxes cannot run", "apt-get install runc")
	}
	h.cgroups(add)
	usesLoop, err := h.Sandbox()
	if err != nil {
		add("sandboxes", Warn, "none can start: "+err.Error(), cmp.Or(errs.HintOf(err), "sandboxes need Linux 5.19 or newer; a container needs --privileged"))
	} else {
		add("sandboxes", OK, "runc created one from an empty image", "")
	}
	h.builds(add)
	if err := h.Share(); err != nil {
		add("shared pages", Note, "each sandbox keeps its own copy of large files in memory: "+err.Error(),
			"use Linux 6.12 or newer with CONFIG_FUSE_PASSTHROUGH, outside a user namespace")
	} else {
		add("shared pages", OK, "the kernel offers FUSE passthrough", "")
	}
	if err := h.Execute(); err != nil {
		add("programs", Warn, "sandboxes cannot start from the data directory: "+err.Error(), cmp.Or(errs.HintOf(err), "choose another directory with --data"))
	} else {
		add("programs", OK, "a program ran from the data directory", "")
	}
	if err := h.Connect(); err != nil {
		add("forwarding", Warn, "sandboxes have no network: "+err.Error(), errs.HintOf(err))
	} else {
		add("forwarding", OK, "a connection passed through this host, as that of a sandbox does", "")
	}
	switch how, asked, err := h.Resolve(); {
	case err != nil:
		add("name servers", Warn, "sandboxes resolve no names: "+err.Error(), "start the host's name server, or correct /etc/resolv.conf and restart the control plane")
	case asked:
		add("name servers", OK, how, "")
	default:
		add("name servers", Note, how+"; no query was sent", "")
	}
	return new(err == nil && !usesLoop)
}

// builds tries what building images and attaching volumes need besides sandboxes.
func (h Host) builds(add adder) {
	if err := h.Loop(); err != nil {
		add("loop devices", Warn, "volumes and builds cannot work: "+err.Error(), "run `modprobe loop`, or start the container with --privileged")
	} else {
		add("loop devices", OK, "one was attached", "")
	}
	for _, p := range []struct{ program, flag, without, pkg string }{
		{"mkfs.ext4", "-V", "volumes and `deploy`", "e2fsprogs"},
		{"buildah", "--version", "`deploy`", "buildah"},
		{"mkfs.erofs", "--help", "`deploy`", "erofs-utils"},
		{"mmdebstrap", "--version", "`image build-base`", "mmdebstrap"},
	} {
		if err := h.Run(p.program, p.flag); err != nil {
			add(p.program, Note, p.without+" cannot work: "+err.Error(), "install the package "+p.pkg)
		} else {
			add(p.program, OK, "runs", "")
		}
	}
}

func (h Host) cgroups(add adder) {
	exists := func(name string) bool {
		_, err := fs.Stat(h.Sys, "sys/fs/cgroup/"+name)
		return err == nil
	}
	unified, _ := fs.ReadFile(h.Sys, "sys/fs/cgroup/cgroup.controllers") // absent with version 1
	missing := slices.DeleteFunc([]string{"cpu", "memory", "pids"}, func(name string) bool {
		return slices.Contains(strings.Fields(string(unified)), name) || exists(name+"/cgroup.procs")
	})
	switch {
	case !exists("cgroup.controllers") && !exists("devices"):
		add("cgroups", Warn, "none in /sys/fs/cgroup; sandboxes cannot run", "mount -t cgroup2 none /sys/fs/cgroup")
	case len(missing) > 0:
		add("cgroups", Warn, "sandboxes have no limit on "+strings.Join(missing, ", "), "enable these cgroup controllers")
	case !exists("cgroup.controllers") && !exists("unified/cgroup.controllers"):
		add("cgroups", Note, "version 1 only; sandboxes never enter standby", "boot with systemd.unified_cgroup_hierarchy=1")
	default:
		add("cgroups", OK, "cpu, memory, pids and freezer", "")
	}
}
