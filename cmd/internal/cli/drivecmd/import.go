//go:build linux

package drivecmd

import (
	"context"
	"fmt"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cli/internal/meter"
	"agentdrive/internal/bucket"
	"agentdrive/internal/errs"
	"agentdrive/internal/s3"
	"agentdrive/metaserver/mirror"
)

// maxLeftOutInJSON bounds the keys in the JSON output. Without --json, each is printed as it is found.
const maxLeftOutInJSON = 1000

// importOptions are the flags of an import or a refresh.
type importOptions struct {
	access     mirror.Access
	profile    string
	hasProfile bool
}

func driveImportCommands(in *cli.Input) []*cli.Command {
	o := new(importOptions)
	flags := func(more ...cli.Flag) []cli.Flag {
		timeout := progressTimeoutFlag(in)
		timeout.Help = "how long to wait for the bucket or the servers without progress"
		return in.AdminFlags(append(more,
			cli.Flag{Name: "endpoint", To: cli.StringVar(&o.access.Endpoint), Value: "URL", NoEnv: true, Help: "S3 service to record for the drive"},
			cli.Flag{Name: "region", To: cli.StringVar(&o.access.Region), Value: "NAME", NoEnv: true, Help: "region to record, if the service does not name it"},
			cli.Flag{Name: "profile", To: cli.StringVar(&o.profile), Given: &o.hasProfile, Value: "NAME", NoEnv: true, Help: "AWS profile with the drive's credentials, here and on the chunk servers"},
			cli.Flag{Name: "no-sign-request", To: cli.BoolVar(&o.access.Unsigned), NoEnv: true, Help: "read a public bucket without credentials"},
			timeout)...)
	}
	return []*cli.Command{
		{
			Name: "drive import", Run: o.runImport, Summary: "create a drive that shows the objects of an S3 bucket",
			Help: `Lists the bucket, and copies nothing: files are read from the bucket when they are used. The drive is
read-only, so work in its forks. Keys that cannot be paths and archived objects are reported and left out.
If the import is interrupted, repeat the command to continue.

The drive records its endpoint, from --endpoint, the profile or AWS_ENDPOINT_URL. This command and the chunk
servers need credentials that can read: in the profile that --profile names, or else in their AWS variables.`,
			Args:  []cli.Arg{{Name: "NAME", Help: "name of the new drive"}, {Name: "LOCATION", Help: "s3://BUCKET or s3://BUCKET/PREFIX"}},
			Flags: flags(), Examples: []cli.Example{{Line: "agentdrive drive import data s3://datasets/reviews"}},
		},
		{
			Name: "drive refresh", Summary: "bring the changes of its bucket into an imported drive",
			Run: o.runRefresh,
			Help: `Lists the bucket again, and applies all differences at once or not at all. Forks do not change
until "drive update". If the refresh is interrupted, repeat the command to continue.
The command uses the endpoint and the profile that the drive has recorded. Its flags change that record.`,
			Args:     []cli.Arg{{Name: "DRIVE", Help: "name of the imported drive"}},
			Flags:    flags(cli.Flag{Name: "check-versioning", To: cli.BoolVar(new(bool)), NoEnv: true, Help: "if the bucket keeps versions by now, tie every file to its version (always on)"}),
			Examples: []cli.Example{{Line: "agentdrive drive refresh data"}},
		},
		driveDetachCommand(in),
	}
}

// importResult is the JSON output of an import or a refresh.
type importResult struct {
	Drive     string `json:"drive"`
	Location  string `json:"location"`
	Versioned bool   `json:"versioned"`
	mirror.Counts
	Stored       uint64       `json:"stored"`
	LeftOutCount uint64       `json:"left_out_count"`
	LeftOut      []leftOutKey `json:"left_out"`
	Warnings     []string     `json:"warnings"`
}

type leftOutKey struct {
	Key    string `json:"key"`
	Reason string `json:"reason"`
}

func (r *importResult) leftOutText() string {
	if r.LeftOutCount == 0 {
		return ""
	}
	return "; " + display.Plural(r.LeftOutCount, "object") + " left out"
}

func (o *importOptions) runImport(ctx context.Context, a *cli.App, in *cli.Input) error {
	if err := checkNewDriveName(in.Args[0]); err != nil {
		return err
	}
	location, err := s3.CleanLocation(in.Args[1])
	if err != nil {
		return err
	}
	run := &importRun{app: a, importOptions: *o}
	err = run.do(ctx, in, "repeat the command to continue", func(ctx context.Context, job *mirror.Job) (mirror.Result, error) { return job.Import(ctx, location) })
	if err != nil {
		return err
	}
	const consequence = "a file becomes unreadable, in forks and snapshots too, when its object is replaced or deleted"
	switch run.versioning {
	case bucket.VersionsOff:
		run.warn("the bucket keeps no versions, so " + consequence + "; turn on its versioning, and run: agentdrive drive refresh " + in.Args[0])
	case bucket.VersionsDenied:
		run.warn("cannot tell whether the bucket keeps versions; without them, " + consequence + "; allow s3:GetBucketVersioning and s3:ListBucketVersions")
	}
	r := &run.result
	if r.Files == 0 {
		run.warn("found no files below " + display.QuotePath(location) + "/; check the prefix, which must be a folder")
	}
	return a.Result(r, "drive %s imported from %s: %s, %s%s", r.Drive, display.QuotePath(location), display.Plural(r.Files, "file"), display.Size(r.Bytes), r.leftOutText())
}

func (o *importOptions) runRefresh(ctx context.Context, a *cli.App, in *cli.Input) error {
	if err := cli.RefuseHidden(in.Args[0]); err != nil {
		return err
	}
	run := &importRun{app: a, importOptions: *o}
	err := run.do(ctx, in, "a refresh is applied completely or not at all; repeat the command to continue", func(ctx context.Context, job *mirror.Job) (mirror.Result, error) {
		return job.Refresh(ctx)
	})
	if err != nil {
		return err
	}
	r := &run.result
	return a.Result(r, "drive %s refreshed from %s: %d added, %d modified, %d removed%s", r.Drive, display.QuotePath(r.Location), r.Added, r.Modified, r.Removed, r.leftOutText())
}

// importRun shows the progress and the warnings of an import or a refresh, and collects its result.
type importRun struct {
	importOptions
	app        *cli.App
	result     importResult
	versioning bucket.Versioning
	lastShown  time.Time
	lineInUse  bool // the terminal's last line shows progress
}

// do runs work with the cluster's key, never with an API key. nextStep is the hint after an interrupt or a timeout.
func (r *importRun) do(ctx context.Context, in *cli.Input, nextStep string, work func(context.Context, *mirror.Job) (mirror.Result, error)) error {
	if r.hasProfile && r.access.Unsigned {
		return errs.E("", errs.Usage, "--no-sign-request uses no profile", nil).WithHint("leave out one of the two flags")
	} else if r.hasProfile {
		r.access.Profile = &r.profile
	}
	limit := newIdleLimit(ctx, in.Timeout)
	defer limit.stop()
	ctx = context.WithValue(limit, idleLimitKey{}, limit)
	r.result, r.lastShown = importResult{Drive: in.Args[0], LeftOut: []leftOutKey{}, Warnings: []string{}}, time.Now()
	defer r.clearLine()
	return r.app.WithCluster(in, func(c cli.Cluster) error {
		var outage error // of the bucket, since the last object
		done, err := work(ctx, &mirror.Job{
			Client: c.Metadata(), Drive: in.Args[0], Access: r.access, OnLeftOut: r.leaveOut, OnWarning: r.warn,
			OnListed: func(objects uint64) {
				outage = nil
				limit.extend()
				r.showProgress(objects)
			},
			OnRetry: func(err error) {
				outage = err
				r.note("agentdrive: warning: %v; trying again", err)
			},
			Follow: func(fork string, merge func() error) error {
				r.clearLine()
				return follow(ctx, r.app, c.Metadata(), fork, merge)
			},
		})
		r.result.Location, r.result.Counts, r.versioning = done.Location, done.Counts, done.Versioning
		r.result.Versioned, r.result.Stored = done.Versioning == bucket.VersionsKept, done.Stored
		switch {
		case err == nil:
			return nil
		case limit.Err() == context.Canceled:
			return errs.E("", errs.Canceled, "interrupted", nil).WithHint(nextStep)
		case limit.Err() != nil && outage != nil:
			return errs.E("", errs.Unavailable, "", outage).WithHint(nextStep)
		case limit.Err() != nil && errs.HintOf(err) == "":
			return errs.E("", errs.Timeout, fmt.Sprintf("no progress for %v", in.Timeout), nil).WithHint("check the bucket and `agentdrive status`; " + nextStep)
		case errs.Is(err, errs.Quota):
			return errs.E("", errs.Quota, "", err).WithHint("raise the quota with `agentdrive drive set " + in.Args[0] + "`; " + nextStep)
		}
		return err
	})
}

func (r *importRun) showProgress(objects uint64) {
	switch since := time.Since(r.lastShown); {
	case r.app.JSON:
	case r.app.Terminal && since >= progressPause:
		fmt.Fprintf(r.app.Stderr, "%slisted %s", meter.EraseLine, display.Plural(objects, "object"))
		r.lastShown, r.lineInUse = time.Now(), true
	case since >= 5*time.Second:
		r.note("listed %s", display.Plural(objects, "object"))
		r.lastShown = time.Now()
	}
}

func (r *importRun) clearLine() {
	if r.lineInUse {
		fmt.Fprint(r.app.Stderr, meter.EraseLine)
		r.lineInUse = false
	}
}

func (r *importRun) note(format string, args ...any) {
	r.clearLine()
	r.app.Note(format, args...)
}

func (r *importRun) warn(text string) {
	r.result.Warnings = append(r.result.Warnings, text)
	r.note("agentdrive: warning: %s", text)
}

func (r *importRun) leaveOut(key, reason string) {
	r.result.LeftOutCount++
	if len(r.result.LeftOut) < maxLeftOutInJSON {
		r.result.LeftOut = append(r.result.LeftOut, leftOutKey{key, reason})
	}
	r.note("agentdrive: warning: left out %s: %s", display.QuotePath(key), reason)
}
