package server

import (
	"context"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"strings"

	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// maxReportText bounds each text that a holder puts into its volume's record.
const maxReportText = 1000

var errNotHolder = errs.E("volume", errs.Stale, "the volume was taken over by another holder or deleted", nil)

// volumeService lets the holder of a volume use its record with only a token.
type volumeService struct {
	replicas *replicaSet
	router   *router
	records  *recordService
	clock    clock.Clock
}

// heldVolume serves meta.CallHeldVolume. The record is that of package volumes.
func (s *volumeService) heldVolume(ctx context.Context, q *meta.HeldVolumeCall) (*meta.RecordsReply, error) {
	// A retired key will do, because the token must have the random ID in the volume's record.
	claims, _, err := s.replicas.root.guard.verify(q.Token, s.clock.Now())
	if err != nil {
		return nil, err
	}
	read, err := s.readHeld(ctx, q.Key, &claims)
	switch {
	case err != nil:
		return nil, err
	case q.Release:
		revoke := &meta.RevokeCall{Group: claims.Group, Drive: claims.Drive, Tokens: meta.Tokens{ID: claims.ID}, Serial: claims.Issued}
		if err := s.router.callGroup(ctx, claims.Group, meta.CallRevoke, revoke, new(meta.RevokeReply)); err != nil {
			return nil, err
		}
		return new(meta.RecordsReply), s.changeHeld(ctx, q, &claims)
	case q.Report != nil:
		err = s.changeHeld(ctx, q, &claims)
	case q.WaitAfter != 0 && read.Records[0].Revision <= q.WaitAfter:
		_, err = s.records.watch(ctx, &meta.WatchRecordsCall{Prefix: q.Key, Since: read.Revision})
	default:
		return read, nil
	}
	if err != nil {
		return nil, err
	}
	return s.readHeld(ctx, q.Key, &claims)
}

// readHeld returns a volume's record if it names the token as its holder's.
func (s *volumeService) readHeld(ctx context.Context, key string, claims *capability.Claims) (*meta.RecordsReply, error) {
	reply := new(meta.RecordsReply)
	err := s.replicas.confirmed(ctx, 0)(func(v kv.View) (err error) {
		if !strings.HasPrefix(key, "volume/") || len(key) > meta.MaxRecordKey {
			return errNotHolder
		}
		if reply.Revision, err = state.LastRecordRevision(v); err != nil {
			return err
		}
		if reply.Records, err = state.ListRecords(v, key, "", 1); err != nil {
			return err
		}
		if len(reply.Records) == 0 || reply.Records[0].Key != key {
			return errNotHolder
		}
		return checkHolder(v, reply.Records[0].Value, claims)
	})
	return reply, err
}

func checkHolder(v kv.View, record []byte, claims *capability.Claims) error {
	var volume struct {
		UID    string
		Status struct{ Holder *struct{ Token meta.TokenID } }
	}
	if err := json.Unmarshal(record, &volume); err != nil {
		return errs.E("volume", errs.Corrupt, "the volume's record", err)
	}
	if h := volume.Status.Holder; h == nil || h.Token != claims.ID {
		return errNotHolder
	}
	drive, err := state.FindDrive(v, meta.HiddenDrive(volume.UID))
	if errs.Is(err, errs.NotExist) || err == nil && (drive.ID != claims.Drive || drive.Group != claims.Group) {
		return errNotHolder
	}
	return err
}

// changeHeld applies a report or a release by compare-and-set.
func (s *volumeService) changeHeld(ctx context.Context, q *meta.HeldVolumeCall, claims *capability.Claims) error {
	for {
		read, err := s.readHeld(ctx, q.Key, claims)
		if err != nil {
			return err
		}
		value, err := editVolume(read.Records[0].Value, q)
		if err != nil {
			return errs.E("volume", errs.Corrupt, "the volume's record", err)
		}
		put := &meta.PutRecordCall{Key: q.Key, Value: value, Expect: read.Records[0].Revision, Nonce: rand.Uint64() | 1}
		if _, err := s.records.put(ctx, put); !errs.Is(err, errs.Again) {
			return err
		}
	}
}

// jsonObject keeps the fields that this version does not know.
type jsonObject map[string]json.RawMessage

// setField encodes a value, unless it is nil.
func setField[T string | uint64 | jsonObject](o jsonObject, name string, value *T) (err error) {
	if value != nil {
		o[name], err = json.Marshal(value)
	}
	return err
}

func shortened(text *string) *string {
	if text == nil || len(*text) <= maxReportText {
		return text
	}
	return new((*text)[:maxReportText])
}

func editVolume(record []byte, q *meta.HeldVolumeCall) ([]byte, error) {
	var volume, status, holder jsonObject
	err := errors.Join(json.Unmarshal(record, &volume), json.Unmarshal(volume["status"], &status))
	if err = errors.Join(err, json.Unmarshal(status["holder"], &holder)); err != nil {
		return nil, err
	}
	r := q.Report
	if q.Release {
		delete(status, "holder")
	} else {
		err = errors.Join(
			setField(holder, "size", r.Size), setField(holder, "resizeError", shortened(r.ResizeError)),
			setField(holder, "health", shortened(r.Health)), setField(holder, "failure", shortened(r.Failure)),
			setField(holder, "freezeReply", shortened(r.FreezeReply)),
			setField(status, "holder", &holder), setField(status, "filesystemSize", r.FilesystemSize))
	}
	if err = errors.Join(err, setField(volume, "status", &status)); err != nil {
		return nil, err
	}
	return json.Marshal(volume)
}
