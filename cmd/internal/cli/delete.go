package cli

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

	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
)

// deleteAtOnce is how many drives or sandboxes one command deletes at the same time.
const deleteAtOnce = 8

func selectorFlag(p *pairs, plural string) Flag {
	return Flag{
		Name: "label", Short: "l", To: pairsVar(p, "NAME=VALUE"), Value: "NAME=VALUE", NoEnv: true,
		Help: "instead of names: delete the " + plural + " that have this label (repeatable; all must match)",
	}
}

// listAll reads all pages of a list of the API.
func listAll[T any](ctx context.Context, c *plane.Client, plural string) (all []T, _ error) {
	for cursor := ""; ; {
		var page struct {
			Data []T
			Meta struct{ NextCursor string }
		}
		if err := c.Call(ctx, http.MethodGet, "/"+plural+"?limit=200&sort=name:asc&cursor="+url.QueryEscape(cursor), nil, &page); err != nil {
			return nil, err
		}
		all = append(all, page.Data...)
		if cursor = page.Meta.NextCursor; cursor == "" {
			return all, nil
		}
	}
}

// refuseServers is for flags that need the control plane. If the data directory has a cluster of its own, its
// control plane is not that of --servers.
func refuseServers(in *Input, flags string) error {
	if _, err := os.Stat(cluster.Dir(in.data).ConfigFile()); len(in.servers) == 0 || err != nil {
		return nil
	}
	return usage("%s needs the control plane, but that in %s may belong to another cluster than --servers", flags, in.data).
		WithHint("remove --servers, or name that cluster's control plane with --data")
}

// selected returns the names among the arguments, or those of the resources that have all the labels.
func (a *App) selected(ctx context.Context, in *Input, plural string, labels pairs) (names []string, err error) {
	switch {
	case len(labels) == 0 && len(in.Args) == 0:
		return nil, usage("NAME is missing; give one or more names, or --label")
	case len(labels) == 0:
		return slices.Compact(slices.Sorted(slices.Values(in.Args))), nil
	case len(in.Args) > 0:
		return nil, usage("give either names or --label, not both")
	}
	if err := refuseServers(in, "--label"); err != nil {
		return nil, err
	}
	err = a.withPlane(ctx, in, func(ctx context.Context, c *plane.Client) error {
		all, err := listAll[struct{ Metadata object.Metadata }](ctx, c, plural)
		for _, r := range all {
			if hasLabels(r.Metadata.Labels, labels) {
				names = append(names, r.Metadata.Name)
			}
		}
		return err
	})
	if err == nil && len(names) == 0 {
		a.note("no %s have these labels", plural)
	}
	return names, err
}

func hasLabels(has map[string]string, wanted pairs) bool {
	for _, label := range wanted {
		if value, found := has[label.name]; !found || value != label.value {
			return false
		}
	}
	return true
}

// deleteEach gives each deletion the whole --timeout, and goes on after a failure.
func (a *App) deleteEach(ctx context.Context, in *Input, kind string, names []string, remove func(context.Context, string) error) error {
	failures := make([]error, len(names))
	var work errgroup.Group
	work.SetLimit(deleteAtOnce)
	for i, name := range names {
		work.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, in.timeout)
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
			a.note("cannot delete %s: %v", name, err)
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
		return a.result(result, "")
	}
	return a.result(result, "%s", strings.Join(lines, "\n"))
}
