package volumes

import (
	"context"
	"fmt"
	"slices"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/volumes/internal/record"
)

// LatestVersion selects the most recent complete version of a template.
const LatestVersion = "latest"

// Template is the record of a set of archives from which volumes are created. Each
// version's archive is a file in a hidden drive of its own.
type Template struct {
	Format int `json:"format"`
	Ref
	Meta        Meta              `json:"meta"`
	Description string            `json:"description,omitempty"`
	DefaultSize uint64            `json:"defaultSize,omitempty"` // of a volume, in bytes
	Versions    []TemplateVersion `json:"versions,omitempty"`    // oldest first
	LastNumber  int               `json:"lastNumber,omitempty"`  // of the generated version names

	revision uint64
}

// TemplateVersion is one immutable archive.
type TemplateVersion struct {
	Name        string    `json:"name"`
	ID          string    `json:"id"`          // of its hidden drive
	Ready       bool      `json:"ready"`       // false while it is stored or deleted
	ContentSize uint64    `json:"contentSize"` // of its files, in bytes
	Entries     uint64    `json:"entries"`
	Created     time.Time `json:"created"`
}

// Version returns a complete version, or errs.NotExist.
func (t *Template) Version(name string) (TemplateVersion, error) {
	for _, v := range slices.Backward(t.Versions) {
		if v.Ready && (v.Name == name || name == LatestVersion) {
			return v, nil
		}
	}
	return TemplateVersion{}, t.errNoVersion(name)
}

func (t *Template) errNoVersion(name string) error {
	return errs.E("", errs.NotExist, fmt.Sprintf("volume template %s has no version %.70q", t.Name, name), nil).
		WithHint("upload it, or choose one of the template's versions")
}

// Templates manages the volume templates of a cluster. Safe for concurrent use.
type Templates struct{ catalog *Catalog }

// Templates returns the templates of c's cluster.
func (c *Catalog) Templates() Templates { return Templates{c} }

func templateKey(r Ref) string { return "volume-template/" + r.Workspace + "/" + r.Name }

func decodeTemplate(rec meta.Record) (*Template, error) {
	t := &Template{revision: rec.Revision}
	return decodeRecord("template.get", rec, t, &t.Format)
}

// Get returns a template, or errs.NotExist.
func (s Templates) Get(ctx context.Context, ref Ref) (*Template, error) {
	rec, _, err := record.Get(ctx, s.catalog.meta, templateKey(ref))
	if err != nil {
		return nil, err
	}
	if rec.Revision == 0 {
		return nil, errs.E("", errs.NotExist, fmt.Sprintf("volume template %.60q not found", ref.Name), nil).
			WithHint("list the templates with `agentdrive volume template list`")
	}
	return decodeTemplate(rec)
}

// List returns the templates of a workspace by name.
func (s Templates) List(ctx context.Context, workspace string) (all []*Template, err error) {
	return record.List(ctx, s.catalog.meta, templateKey(Ref{Workspace: workspace}), decodeTemplate)
}

// Create makes a template without versions, or returns errs.Exist. describe sets
// its Meta, Description and DefaultSize.
func (s Templates) Create(ctx context.Context, ref Ref, describe func(*Template)) (*Template, error) {
	if err := ref.Check(); err != nil {
		return nil, err
	}
	t := &Template{Format: recordFormat, Ref: ref, Meta: Meta{CreatedAt: time.Now().UTC()}}
	describe(t)
	err := s.put(ctx, t)
	if errs.Is(err, errs.Exist) {
		return nil, errs.E("", errs.Exist, "volume template "+ref.Name+" already exists", nil)
	}
	return t, err
}

// Apply creates or updates a template. describe may be called more than once.
func (s Templates) Apply(ctx context.Context, ref Ref, describe func(*Template)) (*Template, error) {
	if t, err := s.Create(ctx, ref, describe); !errs.Is(err, errs.Exist) {
		return t, err
	}
	return s.modify(ctx, ref, func(t *Template) error { describe(t); return nil })
}

// Delete removes a template and its versions. Volumes made from it keep their files.
func (s Templates) Delete(ctx context.Context, ref Ref) error {
	for {
		t, err := s.Get(ctx, ref)
		if err != nil {
			return err
		}
		if len(t.Versions) > 0 {
			if err := s.removeVersion(ctx, ref, t.Versions[0].ID); err != nil {
				return err
			}
			continue
		}
		err = record.Delete(ctx, s.catalog.meta, templateKey(ref), t.revision)
		if !errs.Is(err, errs.Again) {
			return ignoreNotExist(err)
		}
	}
}

func ignoreNotExist(err error) error {
	if errs.Is(err, errs.NotExist) {
		return nil
	}
	return err
}

func (s Templates) put(ctx context.Context, t *Template) (err error) {
	if t.DefaultSize != 0 {
		if t.DefaultSize, err = roundSize(t.DefaultSize); err != nil {
			return err
		}
	}
	t.Meta.UpdatedAt = time.Now().UTC()
	return record.Put(ctx, s.catalog.meta, templateKey(t.Ref), t, &t.revision)
}

func (s Templates) modify(ctx context.Context, ref Ref, change func(*Template) error) (*Template, error) {
	return modifyRecord(ctx, ref, s.Get, change, s.put)
}
