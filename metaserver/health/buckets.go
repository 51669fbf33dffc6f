package health

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
)

// bucketTimeout leaves time for a chunk server's own retries.
const bucketTimeout = 4 * time.Second

// imports lists one location in each of the users' buckets from which a group reads.
func (v *View) imports() (list []meta.ImportedBucket) {
	for _, g := range v.Groups {
		if g.Reply != nil {
			list = append(list, g.Reply.Services...)
			for _, location := range g.Reply.Imports {
				list = append(list, meta.ImportedBucket{Location: location})
			}
		}
	}
	slices.SortFunc(list, func(a, b meta.ImportedBucket) int { return strings.Compare(describeImport(a), describeImport(b)) })
	return slices.Compact(list)
}

func describeImport(b meta.ImportedBucket) string {
	text := b.Location
	if b.Service.Endpoint != "" {
		text += " at " + b.Service.Endpoint
	}
	if b.Service.Profile != "" {
		text += " with the profile " + b.Service.Profile
	}
	return text
}

// buckets lists those that hold blocks or are to receive some.
func (v *View) buckets() (list []string) {
	for _, g := range v.Groups {
		if g.Reply != nil {
			list = append(list, bucketsOf(g.Reply)...)
		}
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// bucketsOf is buckets for one group. The empty name stands for erasure coding.
func bucketsOf(g *meta.GroupReply) []string {
	list := slices.Clone(g.Buckets)
	for _, d := range g.Drives {
		if d.Tiers != nil {
			list = append(append(list, d.Tiers.Buckets...), d.Tiers.Policy.Bucket)
		}
	}
	return list
}

// checkBuckets asks the chunk servers that answer whether they reach the buckets.
func (v *View) checkBuckets(ctx context.Context, cluster [16]byte, key *trust.Key) {
	buckets, imports := v.buckets(), v.imports()
	if key == nil || len(buckets)+len(imports) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, bucketTimeout)
	defer cancel()
	grant := v.grant(cluster, key)
	var wg sync.WaitGroup
	for i := range v.Chunks {
		s := &v.Chunks[i]
		c, err := chunkclient.Dial(chunkclient.Config{Addr: s.Address, Dial: rpc.Secured{Network: rpc.TCP{}, Server: key.Public()}.Dial})
		if err != nil {
			continue // already in s.Err
		}
		defer c.Close()
		s.BucketErrs = make([]error, len(buckets)+len(imports))
		if s.Status == nil {
			continue
		}
		for j, bucket := range buckets {
			wg.Go(func() { s.BucketErrs[j] = c.CheckBucket(ctx, grant, bucket) })
		}
		for j, b := range imports {
			wg.Go(func() {
				err := c.CheckService(ctx, chunkclient.ServiceRequest{Grant: grant, Source: chunk.Source{Location: b.Location}, Service: b.Service})
				if !errs.Is(err, errs.Refused) { // the answer of a server that is too old for this check
					s.BucketErrs[len(buckets)+j] = err
				}
			})
		}
	}
	wg.Wait()
}

// addBuckets reports each bucket that chunk servers cannot read.
func (p *problems) addBuckets(v *View) {
	// With an S3 tier, addObjects says this. The leader names the files a moment later.
	hasTier := slices.ContainsFunc(v.buckets(), func(name string) bool { return name != "" })
	for _, s := range v.Chunks {
		if !hasTier && s.Report != nil && len(s.Report.FailedReads) > 0 {
			p.add("reads from an imported bucket have failed, and are being checked", "run `agentdrive status` again in a few seconds to see the files")
			break
		}
	}
	names := v.buckets()
	for _, b := range v.imports() {
		names = append(names, describeImport(b))
	}
	for j, bucket := range names {
		var servers []uint32
		var cause error
		for _, s := range v.Chunks {
			if j >= len(s.BucketErrs) || s.BucketErrs[j] == nil {
				continue
			}
			if errs.Is(s.BucketErrs[j], errs.Unsupported) {
				p.add(fmt.Sprintf("chunkserver %d is too old to serve cold blocks", s.ID), "upgrade it")
			} else if bucket != "" {
				servers, cause = append(servers, s.ID), s.BucketErrs[j]
			}
		}
		if cause != nil {
			p.add(fmt.Sprintf("chunkservers %v cannot read %s: %v", servers, bucket, cause),
				"check the S3 service and these servers' credentials; reads wait while no server reaches the bucket, and fail if an imported bucket keeps refusing the credentials")
		}
	}
}

// addObjects reports what keeps a group's objects in S3 from being confirmed good.
func (p *problems) addObjects(v *View, g *meta.GroupReply) {
	buckets := slices.DeleteFunc(bucketsOf(g), func(name string) bool { return name == "" })
	objects := g.Objects
	if objects != nil {
		p.addVanished(objects)
	}
	if len(buckets) == 0 && (objects == nil || objects.Lost == 0) {
		return
	}
	if objects == nil {
		p.addTooOld(fmt.Sprintf("group %d cannot check its objects in S3 until all metaservers have been upgraded", g.Group))
		return
	}
	checked, anyUpgraded := objects.Audited, false
	for _, s := range v.Chunks {
		if s.Report != nil {
			checked, anyUpgraded = checked && len(s.Report.FailedReads) == 0, true
		} else if s.Status != nil {
			p.addTooOld(fmt.Sprintf("chunkserver %d is too old to report lost objects in S3", s.ID))
		}
	}
	for _, bucket := range buckets {
		owner, known := objects.Owners[bucket]
		checked = checked && (known || !anyUpgraded)
		if owner.Failure != "" {
			p.add(fmt.Sprintf("nothing can be deleted in %s: %s", bucket, owner.Failure),
				"check the S3 service, and that the chunkservers may list, write and delete objects")
		}
		if owner.Other != "" {
			p.add(owner.Other, "nothing is added or deleted there; leave it with `agentdrive drive set DRIVE --tier none`, "+
				"or, if the other cluster is gone for good, run `agentdrive cluster claim "+bucket+"`")
		}
	}
	count := fmt.Sprint(objects.Lost)
	if objects.Lost > 0 {
		if objects.More {
			count = "at least " + count
		}
		p.add(fmt.Sprintf("group %d has %s blocks without an intact copy, because their objects in S3 cannot be read: %s", g.Group, count, objects.Cause),
			"put the objects back or make them readable, or delete or restore the files that `agentdrive fsck` names")
	} else if !checked {
		p.add(fmt.Sprintf("the objects of group %d in S3 are being checked", g.Group), waitForRaft)
	}
}

// addVanished reports the imported files that give EIO, for each drive.
func (p *problems) addVanished(objects *meta.ObjectReport) {
	const shown = 10
	byDrive := map[string][]meta.VanishedFile{}
	for _, file := range objects.Vanished {
		byDrive[file.Drive] = append(byDrive[file.Drive], file)
	}
	for _, drive := range slices.Sorted(maps.Keys(byDrive)) {
		files := byDrive[drive]
		var names []string
		for _, file := range files[:min(len(files), shown)] {
			names = append(names, strconv.Quote("/"+file.Path))
		}
		if len(files) > shown || objects.More {
			names = append(names, "others")
		}
		remedy := "run `agentdrive drive refresh " + drive + "`, and `agentdrive drive update` for its forks"
		if !files[0].Mirror {
			remedy = "delete or rewrite the files; in a fork of a drive that is not detached, a refresh and `agentdrive drive update` replace them too"
		}
		p.add(fmt.Sprintf("drive %q cannot read %s, because the bucket no longer serves the imported versions (last failure: %s)",
			drive, strings.Join(names, ", "), objects.Cause), remedy+"; or make those versions readable again")
	}
}
