package setup

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"agentdrive/cmd/internal/hostconfig"
	"agentdrive/internal/errs"
)

const byHand = `see "Without systemd" in docs/operations/cluster.md`

// unitOf returns the unit that reads an environment file. That of the client flushes its mounts at shutdown.
func unitOf(name string) string {
	if name == hostconfig.Client {
		return detachUnit(name)
	}
	return "agentdrive-" + name + ".service"
}

func detachUnit(name string) string { return "agentdrive-detach@" + name + ".service" }

func systemctl(ctx context.Context, args ...string) (string, error) {
	out, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput()
	text := strings.TrimSpace(string(out))
	if err != nil {
		return "", errs.E("", errs.Other, fmt.Sprintf("systemctl %s: %s", strings.Join(args, " "), text), err)
	}
	return text, nil
}

// unitState has some properties of a unit.
type unitState struct{ load, active, enablement string }

func stateOf(ctx context.Context, unit string) (unitState, error) {
	out, err := systemctl(ctx, "show", "--property=LoadState,ActiveState,UnitFileState", unit)
	properties := map[string]string{}
	for line := range strings.Lines(out) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		properties[name] = value
	}
	return unitState{properties["LoadState"], properties["ActiveState"], properties["UnitFileState"]}, err
}

func (u unitState) isActive() bool { return u.active == "active" }

// checkSystem fails unless this process can configure the units, and the single-host cluster is off.
func checkSystem(ctx context.Context) error {
	if os.Geteuid() != 0 {
		return refuse(errs.Permission, "setting up a host requires root", "run the command with sudo")
	}
	if _, err := os.Stat("/run/systemd/system"); err != nil {
		return refuse(errs.Unsupported, "this host does not run systemd", "start the servers yourself; "+byHand)
	}
	single, err := stateOf(ctx, "agentdrive.service")
	if err == nil && (single.isActive() || single.enablement == "enabled") {
		return refuse(errs.Busy, "agentdrive.service runs a single-host cluster here, which cannot grow",
			"back up its drives if you need them, and run `systemctl disable --now agentdrive`")
	}
	return err
}

func checkInstalled(ctx context.Context, unit string) (unitState, error) {
	state, err := stateOf(ctx, unit)
	switch state.load {
	case "masked":
		err = refuse(errs.Refused, unit+" is masked", "run `systemctl unmask "+unit+"`")
	case "not-found":
		err = refuse(errs.NotExist, unit+" is not installed",
			"install the .deb, or unpack the tarball into /usr/local with --strip-components=1; `make package` builds both")
	}
	return state, err
}

// requireMount makes a unit wait for the disk of its data directory.
func requireMount(unit, data string) error {
	dir := filepath.Join("/etc/systemd/system", unit+".d")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return errs.E("", errs.IO, "", err)
	}
	text := "# Written by `agentdrive setup`.\n[Unit]\nRequiresMountsFor=\"" + data + "\"\n"
	return os.WriteFile(filepath.Join(dir, "agentdrive-setup.conf"), []byte(text), 0o644)
}

// checkRunning fails with the last lines of the log if a unit has stopped.
func checkRunning(ctx context.Context, unit string) error {
	if state, err := stateOf(ctx, unit); err != nil || state.isActive() {
		return err
	}
	return unitFailure(ctx, unit, nil)
}

func unitFailure(ctx context.Context, unit string, cause error) error {
	_ = exec.CommandContext(ctx, "journalctl", "--sync").Run() // at worst, the last lines are missing
	log, err := exec.CommandContext(ctx, "journalctl", "--unit", unit, "--lines=10", "--output=cat", "--no-pager").CombinedOutput()
	if err != nil {
		log = fmt.Appendf(log, "journalctl: %v", err)
	}
	text := fmt.Sprintf("%s has failed. Its log ends with:\n    %s", unit, strings.ReplaceAll(strings.TrimSpace(string(log)), "\n", "\n    "))
	return errs.E("", errs.Other, text, cause).WithHint("fix the cause, and run this command again")
}
