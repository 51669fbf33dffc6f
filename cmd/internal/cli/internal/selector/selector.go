// Package selector chooses the resources of a delete command by name or by label, and deletes them.
package selector

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

// deleteAtOnce is how many drives or sandboxes one command deletes at the same time.
const deleteAtOnce = 8

// Flag is the --label of a delete command.
func Flag(p *cli.Pairs, plural string) cli.Flag {
	return cli.Flag{
		Name: "label", Short: "l", To: cli.PairsVar(p, "NAME=VALUE"), Value: "NAME=VALUE", NoEnv: true,
		Help: "instead of names: delete the " + plural + " that have this label (repeatable; all must match)",
	}
}

// ListAll reads all pages of a list of the API.
func ListAll[T any](ctx context.Context, c *plane.Client, plural string) ([]T, error) {
	return listMatching[T](ctx, c, plural, nil)
}

func listMatching[T any](ctx context.Context, c *plane.Client, plural string, labels cli.Pairs) (all []T, _ error) {
	path := "/" + plural + "?limit=200&sort=name:asc"
	for _, label := range labels {
		path += "&label=" + url.QueryEscape(label.Name+"="+label.Value)
	}
	for cursor := ""; ; {
		var page struct {
			Data []T
			Meta struct{ NextCursor string }
		}
		if err := c.Call(ctx, http.MethodGet, path+"&cursor="+url.QueryEscape(cursor), nil, &page); err != nil {
			return nil, err
		}
		all = append(all, page.Data...)
		if cursor = page.Meta.NextCursor; cursor == "" {
			return all, nil
		}
	}
}

// RefuseServers is for flags that need the control plane. If the data directory has a cluster of its own, its
// control plane is not that of --servers.
func RefuseServers(in *cli.Input, flags string) error {
	if _, err := os.Stat(cluster.Dir(in.Data).ConfigFile()); len(in.Servers) == 0 || err != nil {
		return nil
	}
	return cli.Usage("%s needs the control plane, but that in %s may belong to another cluster than --servers", flags, in.Data).
		WithHint("remove --servers, or name that cluster's control plane with --data")
}

// Names returns the names among the arguments, or those of the resources that have all the labels.
func Names(ctx context.Context, a *cli.App, in *cli.Input, plural string, labels cli.Pairs) (names []string, err error) {
	switch {
	case len(labels) == 0 && len(in.Args) == 0:
		return nil, cli.Usage("NAME is missing; give one or more names, or --label")
	case len(labels) == 0:
		return slices.Compact(slices.Sorted(slices.Values(in.Args))), nil
	case len(in.Args) > 0:
		return nil, cli.Usage("give either names or --label, not both")
	}
	if err := RefuseServers(in, "--label"); err != nil {
		return nil, err
	}
	err = a.WithPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		type labeled struct{ Metadata object.Metadata }
		all, err := listMatching[labeled](ctx, c, plural, labels)
		if err != nil && ctx.Err() == nil { // a control plane before release 0.7 refuses the parameter
			all, err = ListAll[labeled](ctx, c, plural)
		}
		for _, r := range all {
			if hasLabels(r.Metadata.Labels, labels) {
				names = append(names, r.Metadata.Name)
			}
		}
		return err
	})
	if err == nil && len(names) == 0 {
		a.Note("no %s have these labels", plural)
	}
	return names, err
}

func hasLabels(has map[string]string, wanted cli.Pairs) bool {
	for _, label := range wanted {
		if value, found := has[label.Name]; !found || value != label.Value {
			return false
		}
	}
	return true
}

// DeleteEach gives each deletion the whole --timeout, and goes on after a failure.
func DeleteEach(ctx context.Context, a *cli.App, in *cli.Input, kind string, names []string, remove func(context.Context, string) error) error {
	failures := make([]error, len(names))
	var work errgroup.Group
	work.SetLimit(deleteAtOnce)
	for i, name := range names {
		work.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, in.Timeout)
			defer cancel()
			failures[i] = remove(ctx, name)
			return nil
		})
	}
	_ = work.Wait() // the errors are in failures
	var lines []string
	var first error
	for i, name := range names {
		switch err := failures[i]; {
		case err == nil && strings.Contains(name, "@"):
			lines = append(lines, "snapshot "+name+" deleted")
		case err == nil, len(in.Args) == 0 && errs.Is(err, errs.NotExist): // a match may have ended since the listing
			lines = append(lines, kind+" "+name+" deleted")
		case len(names) == 1:
			return err
		default:
			a.Note("cannot delete %s: %v", name, err)
			first = cmp.Or(first, err)
		}
	}
	if first != nil {
		return errs.E("", errs.Other, fmt.Sprintf("deleted only %d of %d", len(lines), len(names)), first)
	}
	result := struct {
		Deleted string   `json:"deleted,omitempty"`
		Names   []string `json:"names,omitzero"`
	}{Names: append([]string{}, names...)}
	if len(in.Args) == 1 {
		result.Deleted, result.Names = names[0], nil
	}
	if len(lines) == 0 {
		return a.Result(result, "")
	}
	return a.Result(result, "%s", strings.Join(lines, "\n"))
}
