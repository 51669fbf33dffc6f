package mirror

import (
	"cmp"
	"context"
	"fmt"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/bucket"
	"agentdrive/internal/errs"
	"agentdrive/internal/s3"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// Access has the settings of a service that a command was given. The others stay as the drive has recorded them.
type Access struct {
	Endpoint, Region string
	Profile          *string // empty for the default credentials
	Unsigned         bool
}

func (a Access) applyTo(s chunk.Service) s3.Service {
	s.Endpoint, s.Region = cmp.Or(a.Endpoint, s.Endpoint), cmp.Or(a.Region, s.Region)
	if a.Profile != nil {
		s.Profile, s.Unsigned = *a.Profile, false
	} else if a.Unsigned {
		s.Profile, s.Unsigned = "", true
	}
	return s3.Service(s)
}

// connect checks that a source can be listed at its service.
func (j *Job) connect(ctx context.Context, source *meta.DriveSource) (*bucket.Lister, bucket.Versioning, error) {
	lister, err := bucket.NewLister(j.Access.applyTo(source.Service), source.Location)
	if errs.Is(err, errs.Usage) && source.Role == 0 {
		return nil, 0, errs.E("", errs.Usage, "", err).WithHint(errs.HintOf(err) + "; for a public bucket, add --no-sign-request")
	} else if err != nil {
		return nil, 0, err
	}
	versioning, err := lister.Probe(ctx)
	return lister, versioning, err
}

// recordService stores the service that a lister uses. A drive from before cluster version 6 has been read from the endpoint in
// the chunk servers' variables, so it takes no other endpoint from the variables of this process.
func (j *Job) recordService(ctx context.Context, source *meta.DriveSource, lister *bucket.Lister) error {
	service, isFirst := chunk.Service(lister.Service()), source.Service == chunk.Service{}
	if service == source.Service {
		return nil
	}
	hasData := source.Role == meta.SourceMirror || source.Role == meta.SourceFork
	if hasData && j.Access.Endpoint != "" && service.Endpoint != source.Service.Endpoint {
		if err := j.checkSameBucket(ctx, lister); err != nil {
			return err
		}
	}
	err := j.Client.SetService(ctx, j.Drive, service, isFirst && hasData && j.Access.Endpoint == "")
	if errs.Is(err, errs.Version) && isFirst && j.Access == (Access{}) {
		j.OnWarning(fmt.Sprintf("the AWS variables choose the drive's service until the upgrade is complete: %v", err))
		return nil
	}
	return err
}

// checkSameBucket refuses an endpoint that has none of a sample of the drive's objects, because forks and
// snapshots would become unreadable. The sample thins out, to about 100 of a million files.
func (j *Job) checkSameBucket(ctx context.Context, lister *bucket.Lister) (refusal error) {
	var seen, next uint64
	for file, err := range j.Client.ListObjects(ctx, j.Drive) {
		if err != nil {
			return err
		} else if file.Object == nil {
			continue
		}
		if seen++; seen < next {
			continue
		}
		next = seen + seen/8
		j.OnListed(0)
		if found, err := lister.Has(ctx, file.Object.Key, file.Object.Version, file.Object.ETag); found || err != nil {
			return err
		}
		refusal = errs.E("", errs.Invalid, fmt.Sprintf("%s does not serve the objects of drive %s, such as %q", j.Access.Endpoint, j.Drive, file.Object.Key), nil).
			WithHint("check the endpoint and the credentials; if this is another bucket or a copy, import it as a new drive")
	}
	return refusal
}

// ServiceOf returns the service of a drive. If the drive has none yet, it records the service as a refresh does.
func ServiceOf(ctx context.Context, c *metaclient.Client, drive string, source *meta.DriveSource, warn func(string)) (s3.Service, error) {
	if source.Service != (chunk.Service{}) {
		return s3.Service(source.Service), nil
	}
	j := &Job{Client: c, Drive: drive, OnWarning: warn}
	lister, _, err := j.connect(ctx, source)
	if err != nil {
		return s3.Service{}, err
	}
	return lister.Service(), j.recordService(ctx, source, lister)
}
