package workload

import (
	"context"
	"fmt"
	"strings"
	"text/tabwriter"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/selector"
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/lifetime"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

// Resource is what the commands read and write of the API's sandboxes.
type Resource struct {
	Metadata struct {
		Name      string            `json:"name,omitempty"`
		Labels    map[string]string `json:"labels,omitempty"`
		URL       string            `json:"url,omitempty"`
		CreatedAt string            `json:"createdAt,omitempty"`
	} `json:"metadata"`
	Spec struct {
		Runtime struct {
			Image     string     `json:"image,omitempty"`
			Memory    int        `json:"memory,omitempty"`
			StorageMB int        `json:"storageMb,omitempty"`
			TTL       string     `json:"ttl,omitempty"`
			Envs      []Variable `json:"envs,omitempty"`
		} `json:"runtime"`
		Region  string        `json:"region,omitempty"`
		Volumes []VolumeMount `json:"volumes,omitempty"`
	} `json:"spec"`
	Status    string         `json:"status,omitempty"`
	ExpiresIn *int           `json:"expiresIn,omitempty"` // seconds
	Forks     []DriveFork    `json:"forks,omitempty"`
	Overlay   *Overlay       `json:"overlay,omitempty"`
	Events    []object.Event `json:"events,omitempty"`
}

// Overlay is the overlay of a sandbox.
type Overlay struct {
	MountPath string `json:"mountPath"`
	CommitTo  string `json:"commitTo,omitempty"`  // the fork that gets the changes when the sandbox ends
	Discarded bool   `json:"discarded,omitempty"` // by a deletion
}

// Variable is an environment variable of a workload.
type Variable struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

// Info is a sandbox in the output of the commands.
type Info struct {
	Name   string            `json:"name"`
	Status string            `json:"status"`
	Image  string            `json:"image"`
	Memory int               `json:"memory"` // MiB
	Labels map[string]string `json:"labels"`
	URL    string            `json:"url"`

	ExpiresAt time.Time `json:"expires_at,omitzero"`
}

// Info returns the part that commands print.
func (s *Resource) Info() Info {
	labels := s.Metadata.Labels
	if labels == nil {
		labels = map[string]string{}
	}
	var expires time.Time
	if s.ExpiresIn != nil {
		expires = time.Now().UTC().Add(time.Duration(*s.ExpiresIn) * time.Second).Round(time.Second)
	}
	return Info{s.Metadata.Name, s.Status, s.Spec.Runtime.Image, s.Spec.Runtime.Memory, labels, s.Metadata.URL, expires}
}

// VolumeMount is a volume in a sandbox.
type VolumeMount struct {
	Name      string `json:"name"`
	MountPath string `json:"mountPath"`
	ReadOnly  bool   `json:"readOnly"`
}

// List prints all workloads of a kind.
func List(ctx context.Context, a *cli.App, in *cli.Input, kind, plural string) error {
	all := []Info{}
	err := a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		list, err := selector.ListAll[Resource](ctx, c, plural)
		for _, s := range list {
			all = append(all, s.Info())
		}
		return err
	})
	if err != nil {
		return err
	}
	if a.JSON {
		return a.Result(map[string][]Info{plural: all}, "")
	}
	w := tabwriter.NewWriter(a.Stdout, 0, 8, 2, ' ', 0)
	heading, expires := display.ExpiresColumn(all, func(s Info) lifetime.Lifetime { return lifetime.Lifetime{ExpiresAt: s.ExpiresAt} })
	fmt.Fprintln(w, strings.ToUpper(kind)+"\tSTATUS\tIMAGE\tMEMORY"+heading)
	for _, s := range all {
		fmt.Fprintf(w, "%s\t%s\t%s\t%d MiB%s\n", s.Name, s.Status, s.Image, s.Memory, expires(s))
	}
	if err := w.Flush(); err != nil {
		return errs.E("", errs.IO, "standard output", err)
	}
	return nil
}

// DriveFork is a fork that --drive-fork asks for.
type DriveFork struct {
	Name string `json:"name"`
	From string `json:"from"` // DRIVE or DRIVE@SNAPSHOT
}
