package kernel_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"agentdrive/controlplane/kernel"
)

// node is the spec of a resource in a tree.
type node struct{ ID, Parent string }

type treeNode = kernel.Resource[node, struct{}]

// countedRecords counts the records that are listed or watched.
type countedRecords struct {
	kernel.Records
	read int
}

func (c *countedRecords) List(ctx context.Context, prefix, after string, limit int) ([]kernel.Record, error) {
	list, err := c.Records.List(ctx, prefix, after, limit)
	c.read += len(list)
	return list, err
}

func (c *countedRecords) Watch(ctx context.Context, prefix string, since uint64) ([]kernel.Record, uint64, error) {
	list, now, err := c.Records.Watch(ctx, prefix, since)
	c.read += len(list)
	return list, now, err
}

// forest has a writer, and a reader that knows of it only through the records.
type forest struct {
	*testing.T
	records        *countedRecords
	writer, reader *kernel.Collection[node, struct{}]
}

func newForest(t *testing.T) forest {
	records := &countedRecords{Records: kernel.NewMemory()}
	f := forest{t, records, kernel.NewCollection[node, struct{}](records.Records, "node"), kernel.NewCollection[node, struct{}](records, "node")}
	f.reader.IndexBy(func(r *treeNode) kernel.Keys { return kernel.Keys{ID: r.Spec.ID, Parent: r.Spec.Parent} })
	return f
}

func (f forest) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f forest) add(id, parent int, created int64, label string) *treeNode {
	r := &treeNode{Workspace: "w", Name: fmt.Sprint("n", id), Spec: node{fmt.Sprint(id), fmt.Sprint(parent)}}
	r.Meta.Labels = map[string]string{"team": label}
	r.Backdate(time.Unix(created, 0))
	f.must(f.writer.Create(f.Context(), r))
	return r
}

// names reads all pages, or for FromEnd the last.
func (f forest) names(q kernel.Query) (names []string) {
	for {
		page, err := f.reader.List(f.Context(), "w", q, nil)
		f.must(err)
		for _, r := range page.Items {
			names = append(names, r.Name)
		}
		if q.Behind = page.Next; q.Behind == nil {
			return names
		}
	}
}

func TestListFollowsChanges(t *testing.T) {
	f, random := newForest(t), rand.New(rand.NewPCG(1, 2))
	var all []*treeNode
	for id := 1; id < 100; id++ {
		all = append(all, f.add(id, random.IntN(id), random.Int64N(20), fmt.Sprint(id%2)))
		if i := random.IntN(3 * len(all)); i < len(all) {
			f.must(f.writer.Remove(f.Context(), all[i]))
			all = slices.Delete(all, i, i+1)
		}
		parents, labeled := map[string]kernel.Position{}, []string(nil)
		for _, r := range all {
			if i := slices.IndexFunc(all, func(p *treeNode) bool { return p.Spec.ID == r.Spec.Parent }); i >= 0 {
				parents[r.Name] = kernel.Position{Created: all[i].Meta.CreatedAt, Name: all[i].Name}
			}
			if r.Meta.Labels["team"] == "1" {
				labeled = append(labeled, r.Name)
			}
		}
		slices.Sort(labeled)
		if got := f.names(kernel.Query{Order: kernel.NameUp, Limit: 7, Labels: map[string]string{"team": "1"}}); !slices.Equal(got, labeled) {
			t.Fatalf("by label: %v, want %v", got, labeled)
		}
		order := []kernel.Order{kernel.NewestFirst, kernel.OldestFirst, kernel.NameUp, kernel.NameDown}[id%4]
		for _, fromEnd := range []bool{false, true} {
			got := f.names(kernel.Query{Order: order, Limit: 7, FromEnd: fromEnd, Nested: true})
			want := f.names(kernel.Query{Order: order, Limit: 7, FromEnd: fromEnd, Parents: parents})
			if !slices.Equal(got, want) || !fromEnd && len(got) != len(all) {
				t.Fatalf("%s, from the end %v: %v, want %v", order, fromEnd, got, want)
			}
		}
	}
}

func TestPageReadsOnlyWhatHasChanged(t *testing.T) {
	f := newForest(t)
	for id := 1; id <= 2000; id++ {
		f.add(id, min(id-1, 1), int64(id), "common")
	}
	f.names(kernel.Query{FromEnd: true})
	before := f.records.read
	rare := f.add(2001, 1, 2001, "rare")
	for _, q := range []kernel.Query{{Limit: 1}, {Labels: rare.Meta.Labels}, {Text: "rare"}, {Text: "rare", Nested: true}} {
		page, err := f.reader.List(t.Context(), "w", q, nil)
		if err != nil || len(page.Items) != 1 || page.Items[0].UID != rare.UID || page.Total != 2001 || page.Parents[rare.Name] != "n1" {
			t.Errorf("%+v: %+v, %v", q, page, err)
		}
	}
	if read := f.records.read - before; read != 1 {
		t.Errorf("%d records were read for one change", read)
	}
}
