package logmirror

import (
	"bytes"
	"compress/flate"
	"context"
	"fmt"
	"io"
	"path"
	"strconv"
	"strings"

	"agentdrive/internal/errs"
)

const (
	segmentBytes  = 64 << 10
	segmentPrefix = "log/"
	// ownerKey holds the ID of the disk that the segments are a copy of.
	ownerKey = "log-owner/disk"
)

func segmentKey(name string, number int) string {
	return fmt.Sprintf("%s%s/%06d", segmentPrefix, name, number)
}

func compress(data []byte) []byte {
	var out bytes.Buffer
	w, _ := flate.NewWriter(&out, flate.BestSpeed) // the level is valid, and a buffer takes all
	_, _ = w.Write(data)
	_ = w.Close()
	return out.Bytes()
}

// set writes a record, or removes it if value is nil.
func (m *Mirror) set(ctx context.Context, key string, value []byte) error {
	old, err := m.Records.Get(ctx, key)
	switch {
	case err != nil && !errs.Is(err, errs.NotExist):
		return err
	case value != nil:
		_, err := m.Records.Put(ctx, key, value, old.Revision)
		return err
	case err == nil:
		return m.Records.Delete(ctx, key, old.Revision)
	}
	return nil
}

// eachSegment visits the stored segments of all sources, file by file and in order.
func (m *Mirror) eachSegment(ctx context.Context, visit func(name string, number int, data []byte) error) error {
	for after := ""; ; {
		page, err := m.Records.List(ctx, segmentPrefix, after, 0)
		if err != nil || len(page) == 0 {
			return err
		}
		for _, r := range page {
			after = r.Key
			name := path.Dir(strings.TrimPrefix(r.Key, segmentPrefix))
			number, err := strconv.Atoi(path.Base(r.Key))
			if err != nil || m.localPath(name) == "" {
				continue
			}
			data, err := io.ReadAll(io.LimitReader(flate.NewReader(bytes.NewReader(r.Value)), segmentBytes))
			if err == nil {
				err = visit(name, number, data)
			}
			if err != nil {
				return fmt.Errorf("%s: %w", r.Key, err)
			}
		}
	}
}
