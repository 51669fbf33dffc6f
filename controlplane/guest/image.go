package guest

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"agentdrive/controlplane/guest/process"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// Variables of the platform that choose who runs the API's processes.
const (
	userVariable    = "BL_SANDBOX_USER"         // names the user
	enabledVariable = "BL_SANDBOX_USER_ENABLED" // "true": the image's user
)

// Variables that choose who owns, in the sandbox, what belongs to root on a drive.
const (
	driveUIDVariable = "BLFS_UID_MAP"
	driveGIDVariable = "BLFS_GID_MAP"
)

// workUser says who runs the API's processes: root, unless the environment
// chooses otherwise.
func workUser(image string) (*process.User, error) {
	name := os.Getenv(userVariable)
	switch enabled := os.Getenv(enabledVariable); strings.ToLower(strings.TrimSpace(enabled)) {
	case "true", "1", "yes", "on":
		name = cmp.Or(name, image)
	case "", "false", "0", "no", "off":
	default:
		return nil, errs.Invalidf("%s is %.40q, but must be true or false", enabledVariable, enabled)
	}
	return process.FindUser(name)
}

// driveOwner says who owns what belongs to root on a drive, where a mount does not: who
// runs the API's processes, who could not write there otherwise, unless the environment
// chooses. nil is root.
func driveOwner(u *process.User) (uid, gid *uint32, err error) {
	if u != nil {
		uid, gid = &u.UID, &u.GID
	}
	for name, id := range map[string]**uint32{driveUIDVariable: &uid, driveGIDVariable: &gid} {
		text := os.Getenv(name)
		if text == "" {
			continue
		}
		n, err := strconv.ParseUint(text, 10, 32)
		if err != nil || n >= node.UnmappedID {
			return nil, nil, errs.E("guest", errs.Invalid, fmt.Sprintf("%s is '%s', but must be a number below %d", name, text, node.UnmappedID), nil)
		}
		chosen := uint32(n)
		*id = &chosen
	}
	return uid, gid, nil
}

// driveOptionsVariable serves clients whose mount call has no parameters for the options.
const driveOptionsVariable = "SANDBOX_DRIVE_OPTIONS"

// driveOptions apply to all mounts of a sandbox.
type driveOptions struct{ acl, inotify, noInotify bool }

func parseDriveOptions(list string) (o driveOptions, err error) {
	for name := range strings.FieldsSeq(strings.ReplaceAll(list, ",", " ")) {
		switch strings.ToLower(name) {
		case "acl":
			o.acl = true
		case "inotify":
			o.inotify = true
		case "noinotify":
			o.noInotify = true
		default:
			return o, errs.E("guest", errs.Invalid, fmt.Sprintf("%s has the unknown option %.40q; the options are acl, inotify and noinotify", driveOptionsVariable, name), nil)
		}
	}
	if o.inotify && o.noInotify {
		return o, errs.E("guest", errs.Invalid, driveOptionsVariable+" has both inotify and noinotify; remove one of them", nil)
	}
	return o, nil
}

// Commands that have nothing to do here: a shell without a terminal, which most
// base images name, and the server whose place this one takes.
var idle = []string{"sh", "bash", "dash", "ash", "zsh", "sandbox-api"}

// entrypoint is the name of the process that runs the image's command.
const entrypoint = "entrypoint"

// startWork starts the image's command once all drives are there that should be.
func (h *Handler) startWork(ctx context.Context) error {
	if len(h.cfg.Work.Mounts) == 0 {
		return h.startCommand()
	}
	if _, err := process.FindUser(h.cfg.Work.User); err != nil {
		return err
	}
	await := awaitMounts
	if h.cfg.Work.GVisor {
		await = h.announced.await
	}
	go func() {
		err := await(ctx, h.cfg.Work.Mounts)
		if err == nil {
			err = h.startCommand()
		}
		if err != nil && ctx.Err() == nil {
			h.entry.noteAttempt(err)
			h.cfg.Log.Error("failed to start the image's command", "err", err)
		}
	}()
	return nil
}

// startCommand starts the image's command, if it has one that works without a
// terminal.
func (h *Handler) startCommand() (err error) {
	defer func() { h.entry.noteAttempt(err) }()
	c := h.cfg.Work.Command
	onlyOptions := !slices.ContainsFunc(c[min(1, len(c)):], func(arg string) bool { return arg != "-l" && arg != "-i" && arg != "--login" })
	if len(c) == 0 || slices.Contains(idle, path.Base(c[0])) && onlyOptions {
		return nil
	}
	user, err := process.FindUser(h.cfg.Work.User)
	if err != nil {
		return err
	}
	// [entrypoint] in blaxel.toml always names the shell, but plain words do not need it.
	if h.cfg.Shell == "" && len(c) == 3 && c[0] == "/bin/sh" && c[1] == "-c" {
		if c = strings.Fields(c[2]); slices.ContainsFunc(c, func(word string) bool { return !plain.MatchString(word) }) {
			return process.ErrNoShell
		}
	}
	if h.cfg.Work.StdioMCP {
		c = slices.Concat(h.cfg.MCPBridge, c)
	}
	words := make([]string, len(c))
	for i, word := range c {
		words[i] = quote(word)
	}
	_, err = h.processes.Start(process.Spec{Name: entrypoint, Command: strings.Join(words, " "), Args: c, Dir: h.cfg.Dir, User: user})
	return err
}

// readyPortVariable names a port that the image's command opens. A new sandbox
// counts as started once it has.
const readyPortVariable = "SANDBOX_READY_PORT"

// awaitReadyPort gives up when the command exits, or after 30 seconds.
func (h *Handler) awaitReadyPort(ctx context.Context) {
	port, unset := strconv.Atoi(os.Getenv(readyPortVariable))
	p, err := h.processes.Find(entrypoint)
	if unset != nil || err != nil || h.cfg.Handover != nil {
		return
	}
	for deadline := time.Now().Add(30 * time.Second); ctx.Err() == nil && isOpen(p.Ended()) && time.Now().Before(deadline); time.Sleep(25 * time.Millisecond) {
		if open, err := h.listening(ctx, port); err != nil || open[port] {
			return
		}
	}
}

var plain = regexp.MustCompile(`^[A-Za-z0-9_./:,@%+-]+$`)

// quote makes one word of text for a shell.
func quote(text string) string {
	if plain.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
