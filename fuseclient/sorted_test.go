package fuseclient_test

import (
	"fmt"
	"slices"
	"testing"

	"agentdrive/fuseclient/pathfs"
	"agentdrive/metaserver/meta"
)

// During an upgrade, the servers know only the order by path.
func TestSortedEntries(t *testing.T) {
	for _, version := range []meta.ClusterVersion{meta.GateListOrders - 1, meta.GateListOrders} {
		c := newClusterAt(t, 1, 1, version)
		c.createDrive("d", 1)
		client := c.open("a", "d", "")
		waitFor(t, "the cluster version", func() bool { return client.ClusterVersion() == version })
		scope, byName := pathfs.NewScope(client, meta.Cred{}), []string{"a", "a.b", "b", "b.a"}
		for i := range 2 * meta.MaxSortedPage {
			byName = append(byName, fmt.Sprintf("c%04d", i))
		}
		for _, name := range byName {
			mode := uint32(meta.ModeRegular)
			if name == "a" || name == "b.a" {
				mode = meta.ModeDir
			}
			if _, err := scope.Make(c.ctx(), meta.Make{Parent: meta.RootIno, Name: name, Mode: mode}); err != nil {
				t.Fatal(err)
			}
		}
		if err := scope.Sync(c.ctx()); err != nil {
			t.Fatal(err)
		}
		for order, want := range map[meta.ListOrder][]string{
			meta.ByName:    byName,
			meta.DirsFirst: append([]string{"a", "b.a", "a.b", "b"}, byName[4:]...),
		} {
			var got []string
			for e, err := range scope.Sorted(c.ctx(), meta.RootIno, order, order.Key("a", meta.ModeDir), 2) {
				if err != nil {
					t.Fatal(err)
				}
				got = append(got, e.Name)
			}
			if !slices.Equal(got, want[1:]) {
				t.Errorf("version %d, order %d: %d names, starting with %.5q", version, order, len(got), got[:min(len(got), 5)])
			}
		}
		before := client.Stats().Waits
		for range scope.Sorted(c.ctx(), meta.RootIno, meta.ByName, "", meta.MaxSortedPage) {
			break
		}
		if n := client.Stats().Waits - before; n != 1 && version == meta.GateListOrders {
			t.Errorf("the first entry has taken %d requests", n)
		}
	}
}
