package volumes

import (
	"strings"
	"testing"

	"agentdrive/internal/errs"
)

func TestSnapshotAndForkHaveLoggedFlushes(t *testing.T) {
	f := newReplicatedFixture(t)
	ctx, source := t.Context(), f.ref
	d := f.open(OpenOptions{Holder: "a", Access: RawWrite})
	f.check(f.store(d, 1))
	f.awaitLog(d)
	f.check(d.Discard(ctx, 0, MinSize))
	f.check(d.Flush(ctx))
	_, err := f.admin.Snapshot(ctx, source, "empty")
	f.check(err)
	f.check(f.store(d, 2))
	for name, want := range map[string]byte{"empty": 0, "": 2} {
		f.ref.Name = "fork" + name
		v, kind, err := f.admin.Fork(ctx, source, f.ref, ForkOptions{At: name})
		f.check(err)
		if kind != TakenLive || !v.Status.RawWritten {
			t.Errorf("got a fork of kind %s with %+v", kind, v.Status)
		}
		f.wantContent(f.open(OpenOptions{Holder: f.ref.Name}), want)
	}
}

func TestInterruptedRollbackExcludesHolders(t *testing.T) {
	f := newFixture(t)
	ctx, d := t.Context(), f.open(OpenOptions{Holder: "a"})
	f.check(f.store(d, 1))
	_, err := f.admin.Snapshot(ctx, f.ref, "one")
	f.check(err)
	f.check(f.store(d, 2))
	f.check(d.Close(ctx))
	_, err = f.admin.beginRollback(ctx, f.ref, "one")
	f.check(err)
	_, err = f.tryOpen(f.admin, OpenOptions{Steal: true})
	f.wantError(err, errs.Busy, "being rolled back")
	f.wantError(f.admin.DeleteSnapshot(ctx, f.ref, "one"), errs.Busy, "being rolled back")
	v, err := f.admin.Rollback(ctx, f.ref, "one")
	f.check(err)
	f.wantContent(f.open(OpenOptions{Holder: "b"}), 1)
	_, err = f.admin.meta.Rollback(ctx, v.driveName(), "one") // the first attempt's, delayed
	f.wantError(err, errs.Busy, "attached")
}

func TestTemplateIsBuiltOnceForEachSize(t *testing.T) {
	f := newFixture(t)
	ctx, templates, ref := t.Context(), f.admin.Templates(), Ref{"w", "starter"}
	_, err := templates.Create(ctx, ref, func(*Template) {})
	f.check(err)
	template, err := templates.AddVersion(ctx, ref, TemplateVersion{}, strings.NewReader("archive"))
	f.check(err)
	var builds byte
	image := Image{Version: template.Versions[0], Build: func(d *Disk) (string, error) {
		builds++
		return "lossy", f.store(d, builds)
	}}
	for i, name := range []string{"a", "b", "larger"} {
		_, warning, err := templates.Instantiate(ctx, image, Ref{"w", name}, Meta{}, Spec{Size: MinSize << (i / 2)})
		if err != nil || warning != "lossy" {
			t.Fatal(warning, err)
		}
	}
	f.check(templates.Delete(ctx, ref))
	if left, err := f.admin.List(ctx, HiddenWorkspace(image.Version.ID)); len(left) > 0 || err != nil {
		t.Errorf("images are left: %v, %v", left, err)
	}
	for name, build := range map[string]byte{"a": 1, "b": 1, "larger": 2} {
		f.ref.Name = name
		f.wantContent(f.open(OpenOptions{Holder: name}), build)
	}
}

func TestRefusedRollbackChangesNothing(t *testing.T) {
	f := newFixture(t)
	ctx, d := t.Context(), f.open(OpenOptions{Holder: "a"})
	f.check(f.store(d, 1))
	_, err := f.admin.Snapshot(ctx, f.ref, "one")
	f.check(err)
	f.check(f.store(d, 2))
	f.check(d.data.Settle(ctx))
	// The record forgets the holder, so only the servers refuse.
	before, err := f.admin.modify(ctx, f.ref, func(v *Volume) error {
		v.Status.Holder = nil
		return nil
	})
	f.check(err)
	_, err = f.admin.Rollback(ctx, f.ref, "one")
	f.wantError(err, errs.Busy, "attached")
	after, err := f.admin.Get(ctx, f.ref)
	f.check(err)
	if after.Status != before.Status {
		t.Errorf("the status is %+v, and was %+v", after.Status, before.Status)
	}
	f.wantContent(d, 2)
	f.check(f.admin.DeleteSnapshot(ctx, f.ref, "one"))
}
