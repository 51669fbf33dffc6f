//go:build linux

package fold

import (
	"context"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/pathfs"
)

func run(ctx context.Context, j Job) (Result, error) {
	base, stage := pathfs.New(j.Base, pathfs.Options{}), pathfs.New(j.Stage, pathfs.Options{})
	defer base.Release()
	defer stage.Release()
	var start unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, &start); err != nil {
		return Result{}, err
	}
	layer, err := os.Open(j.Layer)
	if err != nil {
		return Result{}, err
	}
	defer layer.Close()
	stampsPath := filepath.Join(j.Layer, stampsName)
	known := loadStamps(stampsPath, j.Stage.DriveID())
	upper, err := scan(ctx, layer, j.Base.RootIno(), known, newFilter(j, base))
	if err != nil {
		return Result{}, err
	}
	if err := os.RemoveAll(stampsPath); err != nil {
		return Result{}, err
	}
	parked, err := arrange(ctx, base, stage, upper, known)
	if err != nil {
		return Result{}, err
	}
	p := &purger{base: base, stage: stage, keepsInherited: upper.skipped > 0}
	if err := p.purge(ctx, parked); err != nil {
		return Result{}, err
	}
	if err := fill(ctx, stage, layer, upper); err != nil {
		return Result{}, err
	}
	if err := stage.Flush(ctx); err != nil {
		return Result{}, err
	}
	known.update(upper, p.damaged, start.Nano())
	_ = known.save(stampsPath) // the layer's disk may be full, and the next fold can do without
	result := Result{Skipped: upper.skipped}
	for _, f := range upper.files {
		result.OpenForWriting = result.OpenForWriting || f.hasWriter
	}
	return result, nil
}
