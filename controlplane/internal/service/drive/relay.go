package drive

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/internal/errs"
	"agentdrive/internal/remote"
	"agentdrive/metaserver/meta"
)

// relay makes the metadata calls of a command line on behalf of an account. Each handler checks the access that
// operations.go declares, and translates drive names between workspace and cluster.
type relay struct {
	*Service
	req    *api.Request
	method string
	names  map[uint64]string // see remote.Request
	key    mergeKey
}

type relayHandler func(c relay, ctx context.Context, call json.RawMessage) (json.RawMessage, error)

// relayed lists what an account may call. Everything else needs the cluster key.
var relayed = map[string]relayHandler{
	remote.CallGrant:        typed(relay.grantFiles),
	remote.CallCancel:       typed(relay.cancelChange),
	remote.CallLifetimes:    typed(relay.lifetimes),
	meta.CallMap:            typed(relay.clusterVersion),
	meta.CallFindDrive:      typed(relay.findDrive),
	meta.CallDrives:         typed(relay.listDrives),
	meta.CallGroup:          typed(relay.groupUsage),
	meta.CallForkStates:     typed(relay.forkStates),
	meta.CallDirQuotas:      typed(relay.dirQuotas),
	meta.CallCreate:         typed(relay.createDrive),
	meta.CallDelete:         typed(relay.deleteDrive),
	meta.CallFork:           typed(relay.forkDrive),
	meta.CallDriveHistory:   typed(relay.driveFamily),
	meta.CallDriveSource:    typed(relay.driveSource),
	meta.CallCreateSnapshot: typed(relay.takeSnapshot),
	meta.CallDeleteSnapshot: typed(relay.dropSnapshot),
	meta.CallSetSchedule:    typed(relay.scheduleSnapshots),
	meta.CallSetHistory:     typed(relay.keepHistory),
	meta.CallSetSettings:    typed(relay.changeSettings),
	meta.CallSetSharedPages: typed(relay.sharePages),
	meta.CallLimitHistory:   typed(relay.limitHistory),
	meta.CallRollbackDrive:  typed(relay.rollBack),
	meta.CallMerge:          typed(relay.merge),
	meta.CallRevert:         typed(relay.revert),
	meta.CallProgress:       typed(relay.progress),
	meta.CallTimeline:       typed(relay.timeline),
	meta.CallDiff:           typed(relay.compare),
	meta.CallReadFile:       typed(relay.readFile),
	meta.CallFeed:           typed(relay.feed),
	meta.CallLocks:          typed(relay.listLocks),
}

// typed decodes a call and encodes its reply. It refuses unknown fields, which would be options of
// a newer client that have no effect.
func typed[C, R any](handle func(relay, context.Context, *C) (R, error)) relayHandler {
	return func(c relay, ctx context.Context, text json.RawMessage) (json.RawMessage, error) {
		call, decoder := new(C), json.NewDecoder(bytes.NewReader(text))
		decoder.DisallowUnknownFields()
		if err := decoder.Decode(call); err != nil {
			return nil, errs.E("", errs.Version, "the control plane does not understand this request", err).
				WithHint("use the same version of agentdrive as the installation")
		}
		reply, err := handle(c, ctx, call)
		if err != nil {
			return nil, err
		}
		return json.Marshal(reply)
	}
}

// Relay answers a call of package remote for an account. It is no method, because those of Service are public API.
func Relay(ctx context.Context, s *Service, who identity.Principal, method string, in remote.Request) (json.RawMessage, error) {
	handle, ok := relayed[method]
	if !ok {
		return nil, errs.E("", errs.Refused, "this operation needs the cluster key; an API key is not enough", nil).WithHint("ask an operator")
	}
	reply, err := handle(relay{s, &api.Request{Principal: who, Workspace: who.Workspace}, method, in.Drives, newMergeKey(who, in.Key)}, ctx, in.Call)
	if err == nil {
		return reply, nil
	}
	kind, text, hint := errs.KindOf(err), api.PublicMessage(err), errs.HintOf(err)
	if problem, ok := errors.AsType[*api.Problem](err); ok {
		text = problem.Message
		if problem.Status == http.StatusConflict {
			kind = errs.Exist
		}
	}
	if who.Workspace != s.Workspace { // the servers know drives by their names in the cluster
		text, hint = strings.ReplaceAll(text, who.Workspace+between, ""), strings.ReplaceAll(hint, who.Workspace+between, "")
	}
	return nil, errs.E("", kind, text, nil).WithHint(hint)
}

// byID returns the drive that the client has found under an ID, if the account has the needed access.
func (c relay) byID(ctx context.Context, id meta.DriveID, need access) (*resource, error) {
	name, known := c.names[uint64(id)]
	if !known {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("the request does not name drive %d", id), nil)
	}
	r, clusterName, err := c.openVersion(ctx, c.req, name, need)
	if err != nil {
		return nil, err
	}
	current := c.info(r)
	if clusterName != current.Name { // a snapshot has its own ID
		if current, err = c.Cluster.Find(ctx, clusterName); err != nil {
			return nil, err
		}
	}
	if current.ID != id {
		return nil, errs.E("", errs.NotExist, "drive "+name+" was deleted, and another has its name now", nil)
	}
	return r, nil
}

// forward sends an authorized call to the leader of a drive's group. group is the field of the call.
func forward[R, C any](ctx context.Context, c relay, r *resource, group *uint32, call *C) (reply R, err error) {
	*group = r.Status.Group // if the drive has moved, the client follows it
	err = c.Meta.Leader(ctx, *group, c.method, call, &reply)
	return reply, err
}

// forwardIf is forward for a call that needs only one check.
func forwardIf[R, C any](ctx context.Context, c relay, need access, id meta.DriveID, group *uint32, call *C) (reply R, _ error) {
	r, err := c.byID(ctx, id, need)
	if err != nil {
		return reply, err
	}
	return forward[R](ctx, c, r, group, call)
}
