//go:build linux

package planeflags

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/image"
	"agentdrive/controlplane/node/network"
	"agentdrive/internal/lazyregexp"
)

var poolForm = lazyregexp.New(`^(?:([a-z0-9-]+)@)?([^\s=@]+)=(\d{1,7})(?:x(\d{1,7}))?$`)

// readPools comes after readRuntime.
func (o *Options) readPools(c *plane.Config) error {
	total, seen := 0, map[string]bool{}
	for text := range strings.FieldsSeq(strings.ReplaceAll(o.pools, ",", " ")) {
		parts := poolForm().FindStringSubmatch(text)
		if parts == nil {
			return cli.Usage("--pools has %q; use a form like blaxel/base-image=8, or blaxel/base-image=8x512 for sandboxes of 512 MiB", text)
		}
		p := node.Pool{Workspace: cmp.Or(parts[1], plane.Workspace), Image: parts[2]}
		p.Size, _ = strconv.Atoi(parts[3]) // both are digits
		p.MemoryMiB, _ = strconv.Atoi(cmp.Or(parts[4], "4096"))
		canonical, err := image.Canonical(p.Image)
		if err := errors.Join(err, p.Check()); err != nil {
			return cli.Usage("--pools has %q: %v", text, err)
		}
		kind := fmt.Sprintln(p.Workspace, canonical, p.MemoryMiB)
		if seen[kind] {
			return cli.Usage("--pools has two entries for %s with %d MiB; keep one", p.Image, p.MemoryMiB)
		}
		seen[kind] = true
		c.Pools, total = append(c.Pools, p), total+p.Size
	}
	switch {
	case total > network.Slots/2:
		return cli.Usage("--pools asks for %d sandboxes; the limit is %d, half of those that a host can run", total, network.Slots/2)
	case len(c.Pools) > 0 && (c.GVisor || c.VM != nil):
		return cli.Usage("--pools works only with --sandbox-runtime runc").WithHint(`pass --pools ""`)
	}
	return nil
}
