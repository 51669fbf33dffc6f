package nsmount

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

// Inside says how places are reached that lie inside a file system which the caller
// serves. A thread of his that looks something up there waits for himself, and
// cannot even be killed. So a process of its own does it, a helper, which holds none
// of his descriptors and is given up after a while.
type Inside struct {
	// Served tells whether the caller serves the file system on a device
	// ("major:minor"). nil: he serves none.
	Served func(device string) bool
	// Helper is the command line, after the program's name, with which this program
	// calls Help. Without one such places are refused.
	Helper []string
}

// Spot is a directory of a file system.
type Spot struct {
	Device string
	Names  []string // that lead there from the root of the file system
	Ino    uint64   // its number; 0: something that is to be replaced covers it
}

// errInside ends a walk that would lead into a served file system.
var errInside = errors.New("inside a file system that is served here")

// helpLimit bounds what a helper may take: it waits for the servers of the file
// system that it looks into.
const helpLimit = 20 * time.Second

// order is what a helper shall do in a space. The tree of "attach" is its
// descriptor treeFD.
type order struct {
	PID     int    `json:"pid"`
	Space   uint64 `json:"space"`
	Do      string `json:"do"` // "look", "attach" or "detach"
	Path    string `json:"path"`
	Device  string `json:"device,omitempty"`
	Beneath bool   `json:"beneath,omitempty"`
	Below   bool   `json:"below,omitempty"` // paths begin at the tree rootFD
}

const (
	treeFD = 3
	rootFD = 4
)

// report is a line of a helper: a Spot, and then it waits for a byte that lets it
// mount there; or the end.
type report struct {
	Spot    *Spot        `json:"spot,omitempty"`
	Found   *Found       `json:"found,omitempty"`
	Failure *ctl.Failure `json:"failure,omitempty"`
}

// help has a helper carry out an order. tree is -1 unless there is one, which then
// goes to p.
func (s *Space) help(ctx context.Context, o order, tree int, p Place) (*Found, error) {
	const op = "nsmount.inside"
	if s.inside.Helper == nil {
		return nil, errs.E(op, errs.Invalid, o.Path+" is inside another drive", nil).
			WithHint("mount it elsewhere, and put a symbolic link to it there")
	}
	o.PID, o.Space, o.Below = s.pid, s.id, s.below
	ctx, cancel := context.WithTimeout(ctx, helpLimit)
	defer cancel()
	cmd := exec.Command("/proc/self/exe", s.inside.Helper...)
	cmd.Dir, cmd.Stderr = "/", os.Stderr
	give := []int{tree} // becomes treeFD
	if s.below {
		give = append(give, s.at) // becomes rootFD
	}
	for _, own := range give {
		if own < 0 {
			break
		}
		fd, err := unix.FcntlInt(uintptr(own), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return nil, errs.E(op, errs.IO, "descriptor of the tree", err)
		}
		f := os.NewFile(uintptr(fd), "tree")
		defer f.Close()
		cmd.ExtraFiles = append(cmd.ExtraFiles, f)
	}
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, errs.E(op, errs.IO, "", err)
	}
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, errs.E(op, errs.IO, "starting a helper", errors.Join(err, in.Close()))
	}
	type end struct {
		found *Found
		err   error
	}
	over := make(chan end, 1)
	go func() {
		found, err := s.talk(ctx, o, p, in, out)
		// One that was killed while the kernel waits for a directory's lock ends later.
		over <- end{found, errors.Join(err, ignore(in.Close()))}
		_ = cmd.Wait() // what it had to say is said
	}()
	select {
	case e := <-over:
		return e.found, e.err
	case <-ctx.Done():
		_ = cmd.Process.Kill() // it may have ended just now
		_ = out.Close()        // one that cannot end yet has nothing more to say
		<-over
		return nil, errs.E(op, errs.Timeout, o.Path+" is inside a drive that does not answer", ctx.Err())
	}
}

// ignore drops the complaint that a pipe was closed already.
func ignore(err error) error {
	if errors.Is(err, os.ErrClosed) {
		return nil
	}
	return err
}

// talk gives a helper its order and listens to it.
func (s *Space) talk(ctx context.Context, o order, p Place, in io.Writer, out io.Reader) (*Found, error) {
	const op = "nsmount.inside"
	if err := json.NewEncoder(in).Encode(o); err != nil {
		return nil, errs.E(op, errs.IO, "cannot send a request to the mount helper", err)
	}
	for dec := json.NewDecoder(out); ; {
		var r report
		if err := dec.Decode(&r); err != nil {
			return nil, errs.E(op, errs.IO, "the mount helper exited without a reply", err)
		}
		switch {
		case r.Failure != nil:
			return nil, r.Failure.Err()
		case r.Spot == nil:
			return r.Found, nil
		}
		if s.inside.Served(r.Spot.Device) {
			if err := p.Hold(ctx, *r.Spot); err != nil {
				return nil, err // the helper finds its input closed, and tidies up
			}
		}
		if _, err := in.Write([]byte{'\n'}); err != nil {
			return nil, errs.E(op, errs.IO, "the mount helper has exited", err)
		}
	}
}

// Help is what a helper does: it carries out the order that it reads.
func Help(in io.Reader, out io.Writer) error {
	enc := json.NewEncoder(out)
	found, err := obey(in, enc)
	r := report{Found: found}
	if err != nil {
		r.Failure = ctl.Fail(err)
	}
	return enc.Encode(r)
}

func obey(in io.Reader, out *json.Encoder) (found *Found, err error) {
	const op = "nsmount.help"
	var o order
	dec := json.NewDecoder(in)
	if err := dec.Decode(&o); err != nil {
		return nil, errs.E(op, errs.Usage, "no order", err).WithHint("this is started by the mount daemon of a host")
	}
	s, err := Open(o.PID, Inside{})
	if err != nil {
		return nil, err
	}
	s.helps = true
	unix.CloseOnExec(treeFD)
	if o.Below {
		unix.CloseOnExec(rootFD)
		s = s.Below(rootFD)
	}
	defer func(s *Space) { err = errors.Join(err, s.Close()) }(s)
	if s.id != o.Space {
		return nil, errs.E(op, errs.NotExist, "process "+strconv.Itoa(o.PID)+" is another one now", nil)
	}
	rest := io.MultiReader(dec.Buffered(), in)
	mayMount := func(_ context.Context, p Spot) error {
		if err := out.Encode(report{Spot: &p}); err != nil {
			return errs.E(op, errs.IO, "", err)
		}
		// The end of the order's line, then the word to go on.
		if _, err := io.ReadFull(rest, make([]byte, 2)); err != nil {
			return errs.E(op, errs.Canceled, "the mount was aborted", err)
		}
		return nil
	}
	ctx := context.Background()
	switch o.Do {
	case "look":
		return s.Look(ctx, o.Path)
	case "attach":
		return nil, s.Attach(ctx, treeFD, Place{Path: o.Path, Instead: o.Device, Beneath: o.Beneath, Hold: mayMount})
	case "detach":
		return nil, s.Detach(ctx, o.Path, o.Device)
	}
	return nil, errs.E(op, errs.Unsupported, "order "+o.Do, nil)
}

// attachHeld is attach at a directory that is held first. Then the way is gone once
// more: what the kernel found before it may drop yet, and the mount with it.
func (s *Space) attachHeld(ctx context.Context, w *walk, tree int, p Place) error {
	at, err := s.spot(w)
	if err != nil {
		return err
	}
	if err := p.Hold(ctx, at); err != nil {
		return err
	}
	again, err := s.walk(p.Path, false)
	if err == nil && (again.top().ino != w.top().ino || again.above().device != at.Device) {
		err = errs.E("nsmount.attach", errs.Stale, p.Path+" leads elsewhere now", nil)
	}
	if err == nil {
		err = s.attach(again, tree, p)
	}
	return errors.Join(err, again.close())
}

// spot tells where the directory at the end of a walk lies in its file system. Of
// one that is covered it is that beneath.
func (s *Space) spot(w *walk) (Spot, error) {
	covered := w.top().mount != w.above().mount
	mount := w.above().mount
	p := Spot{Device: w.above().device}
	if !covered {
		p.Ino = w.top().ino
	}
	all, err := procfs.MountsOf(strconv.Itoa(s.pid))
	if err != nil {
		return p, err
	}
	for _, m := range all {
		if m.ID == mount { // which may show a part of the file system
			p.Names = strings.FieldsFunc(m.Root, func(r rune) bool { return r == '/' })
		}
	}
	first := len(w.dirs) - 1
	for first > 0 && (w.dirs[first-1].mount == mount) {
		first--
	}
	for _, d := range w.dirs[first+1:] { // the first is the root of the mount
		p.Names = append(p.Names, d.name)
	}
	return p, nil
}
