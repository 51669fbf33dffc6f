package docker

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"os"
	"time"

	"agentdrive/internal/errs"
)

// The driver gives up before Docker does, so that the user sees the reason. Docker waits two minutes for Create and
// Mount, and one for the other calls.
const (
	longLimit  = 100 * time.Second
	shortLimit = 50 * time.Second
)

// request has the fields of all calls.
type request struct {
	Name string
	ID   string            // Mount and Unmount
	Opts map[string]string // Create
}

// response has the fields of all replies.
type response struct {
	Err          string        `json:",omitempty"`
	Implements   []string      `json:",omitempty"`
	Capabilities capabilities  `json:",omitzero"`
	Mountpoint   string        `json:",omitempty"`
	Volume       description   `json:",omitzero"`
	Volumes      []description `json:",omitempty"`
}

type capabilities struct{ Scope string }

type description struct {
	Name, Mountpoint string
	CreatedAt        time.Time `json:",omitzero"`
	Status           status    `json:",omitzero"`
}

// status is shown by `docker volume inspect`.
type status struct {
	Drive  string `json:"drive"`
	Path   string `json:"path"`
	Mode   string `json:"mode"`
	ForkOf string `json:"forkOf,omitempty"`
}

// Serve answers the calls of the volume plugin protocol until ctx ends.
func Serve(ctx context.Context, l net.Listener, c Config) error {
	d := &driver{Config: c, store: store(c.Dir)}
	if err := os.MkdirAll(d.store.records(), 0o700); err != nil {
		return errors.Join(err, l.Close())
	}
	server := &http.Server{Handler: d, ReadHeaderTimeout: shortLimit}
	defer context.AfterFunc(ctx, func() { server.Close() })()
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// ServeHTTP implements http.Handler.
func (d *driver) ServeHTTP(w http.ResponseWriter, call *http.Request) {
	var r request
	var reply response
	var err error
	if call.ContentLength != 0 {
		err = json.NewDecoder(http.MaxBytesReader(w, call.Body, 1<<20)).Decode(&r)
	}
	if err == nil {
		reply, err = d.answer(call.Context(), call.URL.Path, r)
	}
	w.Header().Set("Content-Type", "application/vnd.docker.plugins.v1+json")
	if err != nil {
		reply = response{Err: d.Explain(err)}
		w.WriteHeader(http.StatusInternalServerError) // Podman reads Err only with such a status
	}
	_ = json.NewEncoder(w).Encode(reply) // the engine may have given up
}

func (d *driver) answer(ctx context.Context, method string, r request) (response, error) {
	switch method {
	case "/Plugin.Activate":
		return response{Implements: []string{"VolumeDriver"}}, nil
	case "/VolumeDriver.Capabilities":
		return response{Capabilities: capabilities{Scope: "local"}}, nil
	case "/VolumeDriver.List":
		return d.list()
	case "/VolumeDriver.Get", "/VolumeDriver.Path":
		return d.get(r.Name)
	case "/VolumeDriver.Create":
		return response{}, d.change(ctx, longLimit, d.create, method, r)
	case "/VolumeDriver.Mount":
		return response{Mountpoint: d.store.mountPoint(r.Name)}, d.change(ctx, longLimit, d.mount, method, r)
	case "/VolumeDriver.Unmount":
		return response{}, d.change(ctx, shortLimit, d.unmount, method, r)
	case "/VolumeDriver.Remove":
		return response{}, d.change(ctx, shortLimit, d.remove, method, r)
	}
	return response{}, errs.E("", errs.Unsupported, "unknown call "+method, nil)
}

// change runs a call with the volume's lock. It logs failures, since the engine shows those of Unmount to nobody.
func (d *driver) change(ctx context.Context, limit time.Duration, do func(context.Context, request) error, method string, r request) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	unlock, err := d.locks.Lock(ctx, r.Name)
	if err != nil {
		return errs.E("", errs.Timeout, "another call for volume "+r.Name+" is still running", err)
	}
	defer unlock()
	if err = do(ctx, r); err != nil {
		d.Log.Warn("call failed", "method", method, "volume", r.Name, "err", err)
	}
	return err
}

func (d *driver) get(name string) (response, error) {
	v, err := d.store.load(name)
	if err != nil {
		return response{}, err
	}
	s := status{Drive: v.Drive, Path: v.Options.Path, Mode: v.Options.Mode.String(), ForkOf: v.Options.Fork}
	return response{Mountpoint: v.MountPoint, Volume: description{Name: name, Mountpoint: v.MountPoint, CreatedAt: v.Created, Status: s}}, nil
}

func (d *driver) list() (reply response, _ error) {
	names, err := d.store.names()
	for _, name := range names {
		reply.Volumes = append(reply.Volumes, description{Name: name, Mountpoint: d.store.mountPoint(name)})
	}
	return reply, err
}
