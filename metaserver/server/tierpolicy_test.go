package server

import (
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/erasure"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func TestChangePolicy(t *testing.T) {
	both := meta.TierPolicy{Erasure: fourTwo, ColdAfter: time.Hour, Bucket: testBucket, TierAfter: 2 * time.Hour}
	for _, c := range []struct {
		name    string
		call    meta.TiersCall
		want    meta.TierPolicy
		refusal string
	}{
		{name: "nothing", want: both},
		{name: "no bucket", call: meta.TiersCall{Bucket: new("")}, want: meta.TierPolicy{Erasure: fourTwo, ColdAfter: time.Hour}},
		{name: "another spelling", call: meta.TiersCall{Bucket: new(testBucket + "/")}, want: both},
		{name: "negative age", call: meta.TiersCall{ColdAfter: new(-time.Second)}, refusal: "invalid tier policy"},
		{name: "no parity", call: meta.TiersCall{Erasure: &erasure.Scheme{Data: 4}}, refusal: "invalid tier policy"},
		{name: "age without bucket", call: meta.TiersCall{Bucket: new(""), TierAfter: new(time.Hour)}, refusal: "without an S3 tier"},
		{name: "age without coding", call: meta.TiersCall{Erasure: &erasure.Scheme{}, ColdAfter: new(time.Hour)}, refusal: "without erasure coding"},
		{name: "wrong order", call: meta.TiersCall{TierAfter: new(time.Minute)}, refusal: "before they are erasure coded"},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, err := changePolicy(both, &c.call)
			if c.refusal != "" {
				wantError(t, err, errs.Invalid, c.refusal)
			} else if err != nil || got != c.want {
				t.Errorf("%+v, %v", got, err)
			}
		})
	}
}

func testTierService(t *testing.T, w *world) {
	tiers, d := &tierService{replicas: w.srv.replicas}, w.drive("tiered")
	set := func(call meta.TiersCall) error {
		call.Group, call.Drive = 1, d.ID
		_, err := tiers.setTiers(w.ctx, &call)
		return err
	}
	for _, call := range []meta.TiersCall{{Bucket: new(testBucket)}, {TierAfter: new(time.Hour)}} {
		if err := set(call); err != nil {
			t.Fatal(err)
		}
	}
	wantError(t, set(meta.TiersCall{Erasure: &fourTwo, ColdAfter: new(time.Minute)}), errs.Refused, "only 3 qualify")
	wantError(t, set(meta.TiersCall{Bucket: new("/not/a/bucket")}), errs.Usage, "invalid S3 location")
	view := w.srv.replicas.get(1).view
	got := must(read(view, state.TieredDrives))[must(readBy(view, state.LoadDrive, d.ID)).Layer].Policy
	if got != (meta.TierPolicy{Bucket: testBucket, TierAfter: time.Hour}) {
		t.Errorf("stored: %+v", got)
	}
	_, err := tiers.setTiers(w.ctx, &meta.TiersCall{Group: 1, Drive: 999})
	wantError(t, err, errs.NotExist, "")

	bucket := &meta.BucketCall{Group: 1, Bucket: testBucket}
	must(tiers.claimBucket(w.ctx, bucket))
	must(tiers.checkOwner(w.ctx, bucket))
	_, err = tiers.claimBucket(w.ctx, &meta.BucketCall{Bucket: testBucket})
	wantError(t, err, errs.Invalid, "group 0 has no objects")
	w.objects.change(func() { w.objects.down = true })
	defer w.objects.change(func() { w.objects.down = false })
	_, err = tiers.claimBucket(w.ctx, bucket)
	wantError(t, err, errs.Refused, "cannot use "+testBucket) // the caller would repeat errs.Unavailable

	se := w.open(d)
	hot := se.publish(se.file("f"), chunk.BlockID{1}, 1, 2, 3)
	for _, id := range []chunk.BlockID{hot.ID, {2}} {
		if cold := must(tiers.locate(w.ctx, &meta.LocateCall{Group: 1, Block: id})).Cold; cold != nil {
			t.Errorf("block %v is cold: %+v", id, cold)
		}
	}
}
