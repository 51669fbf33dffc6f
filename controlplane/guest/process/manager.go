package process

import (
	"crypto/rand"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"agentdrive/controlplane/guest/children"
	"agentdrive/internal/errs"
)

// What is remembered of processes that ended: the oldest go first.
const (
	maxEnded     = 1000
	maxLogMemory = 64 << 20 // bytes of all logs and commands together, running ones included
)

// DefaultLogLimit is how much output of each stream of a process is kept.
const DefaultLogLimit = 4 << 20

// ErrNoShell refuses what needs a shell in an image that has none.
var ErrNoShell error = errs.E("process.start", errs.Invalid, "this image has no /bin/sh", nil).
	WithHint("commands and terminals need a shell: use an image that has one")

// Manager runs processes and finds them again. Safe for concurrent use.
type Manager struct {
	children *children.Set
	shell    string
	logLimit int

	// changing is held for reading while something moves from the kernel into this
	// program's memory: output, an exit status, a new child. Suspend stops that.
	changing sync.RWMutex

	mu    sync.Mutex // guards all
	order []*Process // oldest first
}

// NewManager returns a manager that starts commands with shell -c through set
// and keeps logLimit bytes of each output stream.
func NewManager(set *children.Set, shell string, logLimit int) *Manager {
	return &Manager{children: set, shell: shell, logLimit: logLimit}
}

// Start runs a command. A name that a running process has is errs.Exist.
func (m *Manager) Start(spec Spec) (*Process, error) {
	if spec.Command == "" {
		return nil, errs.E("process.start", errs.Invalid, "the command is empty", nil)
	}
	if m.shell == "" && len(spec.Args) == 0 {
		return nil, ErrNoShell
	}
	if spec.Name == "" {
		spec.Name = "proc-" + strings.ToLower(rand.Text()[:8])
	}
	if st, err := os.Stat(spec.Dir); err != nil || !st.IsDir() {
		return nil, errs.E("process.start", errs.NotDir, fmt.Sprintf("the working directory %s is not a directory", spec.Dir), err).
			WithHint("create it first, or leave workingDir out")
	}
	p := &Process{
		manager: m, log: newLog(m.logLimit), ended: make(chan struct{}), unwanted: make(chan struct{}),
		info: Info{Spec: spec, Status: Running, StartedAt: time.Now()},
	}
	m.changing.RLock()
	defer m.changing.RUnlock()
	if err := m.add(p); err != nil {
		return nil, err
	}
	if err := p.start(); err != nil {
		p.finish(startFailed) // for those who found it by name in the meantime
		m.remove(p)
		return nil, err
	}
	return p, nil
}

// add claims p's name.
func (m *Manager) add(p *Process) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, other := range m.order {
		if o := other.Info(); o.Name == p.info.Name && o.Status == Running {
			return errs.E("process.start", errs.Exist, fmt.Sprintf("process with name '%s' already exists and is running", o.Name), nil).
				WithHint("stop it first, or choose another name")
		}
	}
	m.forgetLocked()
	m.order = append(m.order, p)
	return nil
}

func (m *Manager) remove(p *Process) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.order = slices.DeleteFunc(m.order, func(o *Process) bool { return o == p })
}

// forgetLocked drops the oldest processes that ended beyond what is remembered.
func (m *Manager) forgetLocked() {
	ended, memory := 0, 0
	for i := len(m.order) - 1; i >= 0; i-- {
		p := m.order[i]
		memory += p.log.size() + len(p.Info().Command)
		if !p.over() {
			continue
		}
		if ended++; ended >= maxEnded || memory > maxLogMemory {
			m.order = slices.Delete(m.order, i, i+1)
		}
	}
}

// Find returns the newest process with this name or, if none has it, this pid;
// a process that was started again answers to its earlier pids too. Otherwise
// errs.NotExist.
func (m *Manager) Find(id string) (*Process, error) {
	pid, _ := strconv.Atoi(id) // 0 is nobody's
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, matches := range []func(*Process) bool{
		func(p *Process) bool { return p.Info().Name == id },
		func(p *Process) bool { return p.hadPid(pid) },
	} {
		for i := len(m.order) - 1; i >= 0; i-- {
			if matches(m.order[i]) {
				return m.order[i], nil
			}
		}
	}
	return nil, errs.E("process.find", errs.NotExist, fmt.Sprintf("no process has the name or pid '%s'", id), nil)
}

// List returns all remembered processes, oldest first.
func (m *Manager) List() []*Process {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.order)
}

// Signal sends sig to the sessions of all processes.
func (m *Manager) Signal(sig syscall.Signal) {
	for _, p := range m.List() {
		p.signal(sig)
	}
}
