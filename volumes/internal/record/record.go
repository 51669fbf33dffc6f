// Package record reads and writes JSON records in Raft group 0. A record that does not
// exist has revision 0.
package record

import (
	"context"
	"encoding/json"
	"math/rand/v2"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// Get also returns the revision of all records at the time of the read.
func Get(ctx context.Context, c *metaclient.Client, key string) (meta.Record, uint64, error) {
	var reply meta.RecordsReply
	err := c.Leader(ctx, 0, meta.CallRecords, &meta.RecordsCall{Prefix: key, Limit: 1}, &reply)
	if err != nil || len(reply.Records) == 0 || reply.Records[0].Key != key {
		return meta.Record{}, reply.Revision, err
	}
	return reply.Records[0], reply.Revision, nil
}

// List returns the records whose keys have a prefix, in the order of their keys.
func List[T any](ctx context.Context, c *metaclient.Client, prefix string, decode func(meta.Record) (T, error)) (all []T, _ error) {
	for call := (meta.RecordsCall{Prefix: prefix}); ; {
		var page meta.RecordsReply
		if err := c.Leader(ctx, 0, meta.CallRecords, &call, &page); err != nil || len(page.Records) == 0 {
			return all, err
		}
		for _, rec := range page.Records {
			value, err := decode(rec)
			if err != nil {
				return nil, err
			}
			all, call.After = append(all, value), rec.Key
		}
	}
}

// Decode returns errs.Corrupt for a record that is not a T.
func Decode[T any](op string, rec meta.Record, value *T) error {
	if err := json.Unmarshal(rec.Value, value); err != nil {
		return errs.E(op, errs.Corrupt, "record "+rec.Key, err)
	}
	return nil
}

// Put stores value if the record still has the revision, which it then advances.
func Put[T any](ctx context.Context, c *metaclient.Client, key string, value *T, revision *uint64) error {
	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	var reply meta.RecordRevision
	call := &meta.PutRecordCall{Key: key, Value: text, Expect: *revision, Nonce: rand.Uint64() | 1}
	if err := c.Leader(ctx, 0, meta.CallPutRecord, call, &reply); err != nil {
		return err
	}
	*revision = reply.Revision
	return nil
}

// Delete removes the record if it still has the revision.
func Delete(ctx context.Context, c *metaclient.Client, key string, revision uint64) error {
	return c.Leader(ctx, 0, meta.CallDeleteRecord, &meta.DeleteRecordCall{Key: key, Expect: revision}, &meta.Empty{})
}
