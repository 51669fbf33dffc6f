package guest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/guest/process"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/guestfile"
)

// handoverVariable names the descriptor from which an upgraded server reads its Handover.
const handoverVariable = "_AGENTDRIVE_HANDOVER"

// Handover is what a server passes to the program that replaces it. Later
// versions must keep reading this form.
type Handover struct {
	Upgrades  int // including this one
	Listener  int // descriptor of Config.Listener; 0 if there is none
	Client    int // descriptor of the connection that waits for the response
	Processes []process.Saved
}

// TakeHandover returns nil unless this program was started by an upgrade.
func TakeHandover() (*Handover, error) {
	fd, unset := strconv.Atoi(os.Getenv(handoverVariable))
	if unset != nil {
		return nil, nil
	}
	f := process.Inherited(fd)
	defer f.Close()
	var h Handover
	return &h, errors.Join(json.NewDecoder(f).Decode(&h), os.Unsetenv(handoverVariable))
}

type upgradeRequest struct {
	Version string `json:"version"`
	BaseURL string `json:"baseUrl"`
}

// upgrade replaces this program by the host's current one. The new program responds.
func (h *Handler) upgrade(c *call) error {
	var req upgradeRequest
	if c.r.ContentLength != 0 {
		if err := c.body(&req); err != nil {
			return err
		}
	}
	if req.BaseURL != "" || !slices.Contains([]string{"", "latest", "main", "develop"}, strings.ToLower(req.Version)) {
		return errs.E("upgrade", errs.Invalid, `a sandbox can only be upgraded to the version that its host runs; use version "latest" and no baseUrl`, nil)
	}
	if _, err := os.Stat(h.cfg.Upgrade); err != nil {
		return errs.E("upgrade", errs.Unsupported, "the host offers no program to upgrade to", err)
	}
	if small, ok := guestfile.Find(h.cfg.Upgrade); isRunning(h.cfg.Upgrade) || ok && isRunning(small) {
		h.upToDate.Store(true)
		return c.reply(map[string]string{"message": "The sandbox API is up to date"})
	}
	if h.entry.attempted.Load() == nil || !h.upgrading.TryLock() {
		return errs.E("upgrade", errs.Busy, "the sandbox is still starting or upgrading; try again", nil)
	}
	defer h.upgrading.Unlock()
	if err := h.tryProgram(); err != nil {
		return errs.E("upgrade", errs.IO, "the host's program does not run in this sandbox", err)
	}
	client, _, err := http.NewResponseController(c.w).Hijack()
	if err != nil {
		return err
	}
	err = h.processes.Suspend(func(saved []process.Saved) error { return h.exec(client, saved) })
	respond(client, http.StatusInternalServerError, "error", "the upgrade failed, and the sandbox is unchanged: "+err.Error())
	return nil
}

// isRunning reports whether a file is the program of this process.
func isRunning(program string) bool {
	self, selfErr := os.Stat("/proc/self/exe")
	file, err := os.Stat(program)
	return selfErr == nil && err == nil && os.SameFile(self, file)
}

func (h *Handler) tryProgram() error {
	cmd := exec.Command(h.cfg.Upgrade, "version")
	cmd.Env = []string{}
	child, err := h.children.Start(cmd)
	if err != nil {
		return err
	}
	state, err := child.Wait()
	if err == nil && !state.Success() {
		err = errors.New(state.String())
	}
	return err
}

// exec returns only if it fails.
func (h *Handler) exec(client net.Conn, saved []process.Saved) (err error) {
	state := Handover{Upgrades: h.cfg.Handover.upgrades() + 1, Processes: saved}
	for fd, conn := range map[*int]any{&state.Client: client, &state.Listener: h.cfg.Listener} {
		if conn, ok := conn.(syscall.Conn); ok {
			if *fd, err = process.Inherit(conn); err != nil {
				return err
			}
			defer unix.Close(*fd)
		}
	}
	fd, err := unix.MemfdCreate("handover", 0)
	if err != nil {
		return err
	}
	file := os.NewFile(uintptr(fd), "handover")
	defer file.Close()
	work, err := node.Work{User: h.cfg.Work.User, GVisor: h.cfg.Work.GVisor}.Variable() // the command has been started
	if err != nil {
		return err
	}
	if err := json.NewEncoder(file).Encode(state); err != nil {
		return err
	}
	if _, err := file.Seek(0, io.SeekStart); err != nil {
		return err
	}
	return syscall.Exec(h.cfg.Upgrade, os.Args, append(os.Environ(), work, fmt.Sprint(handoverVariable, "=", fd)))
}

func (h *Handover) upgrades() int {
	if h == nil {
		return 0
	}
	return h.Upgrades
}

// confirm responds to the request that caused the upgrade, if there was one.
func (h *Handover) confirm() {
	if h == nil {
		return
	}
	f := process.Inherited(h.Client)
	respond(f, http.StatusOK, "message", "The sandbox API was upgraded")
}

// respond writes a JSON object with one field to a hijacked connection, and closes it.
func respond(conn io.WriteCloser, status int, field, text string) {
	defer conn.Close()
	body, _ := json.Marshal(map[string]string{field: text}) // strings always encode
	res := http.Response{
		StatusCode: status, ProtoMajor: 1, ProtoMinor: 1, Close: true, ContentLength: int64(len(body)), Body: io.NopCloser(bytes.NewReader(body)),
		Header: http.Header{"Content-Type": {"application/json"}, "Access-Control-Allow-Origin": {"*"}},
	}
	_ = res.Write(conn) // fails only if the client has disconnected
}
