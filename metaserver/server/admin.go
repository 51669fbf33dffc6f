package server

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"

	"google.golang.org/grpc"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/meta"
)

// register puts the services on a gRPC server.
func (s *Server) register(gs grpc.ServiceRegistrar) {
	ec := errorCodec("client")
	rpc.RegisterFrames(gs, ec, s.serveStream)
	rpc.RegisterUnary(gs, ec, peerService, requireClusterKey(map[string]rpc.UnaryHandler{
		callTerm: s.replicas.answerTerm,
		// The digests of another cluster incarnation would make the caller replace its state.
		callReport: s.incarnation.ownClients(s.replicas.answerReport),
	}))
	records := &recordService{replicas: s.replicas}
	sessions := &sessionService{replicas: s.replicas, snapshots: s.snapshots, clock: s.cfg.Clock}
	volumes := &volumeService{replicas: s.replicas, router: s.router, records: records, clock: s.cfg.Clock}
	admin := requireClusterKey(s.driveCalls(sessions))
	maps.Copy(admin, requireClusterKey(s.contentCalls(records)))
	// Mounts need these, and have tokens only.
	admin[meta.CallFeed] = handle(s.serveFeed)
	admin[fsevents.CallEvents] = handle((&eventService{s.replicas}).events)
	admin[fsevents.CallInspect] = handle((&eventService{s.replicas}).inspect)
	admin[meta.CallTimeline] = handle((&historyService{s.replicas}).read)
	admin[meta.CallLocks] = handle((&lockService{s.replicas}).list)
	admin[meta.CallCheckUnused] = handle((&mergeService{replicas: s.replicas}).checkUnused)
	admin[meta.CallCheckTokenName] = handle(sessions.checkTokenName)
	admin[meta.CallHeldVolume] = handle(volumes.heldVolume)
	admin[meta.CallWriteLog] = handle(s.writeLogs.update)
	for name, call := range admin {
		admin[name] = checked(s.incarnation.checkConfirmed, call)
	}
	// A cluster that is not confirmed answers the rest too.
	maps.Copy(admin, requireClusterKey(s.clusterCalls()))
	admin[meta.CallHello] = handle(s.status.hello)
	admin[meta.CallMap] = handle(s.replicas.clusterMap)
	admin[meta.CallLeader] = handle(s.router.leader)
	for name, call := range admin {
		switch name {
		case meta.CallHello, meta.CallMap, meta.CallServer, meta.CallRegister: // they find out who is who
		default:
			admin[name] = s.incarnation.ownClients(call)
		}
	}
	rpc.RegisterUnary(gs, ec, meta.AdminService, admin)
}

// clusterCalls are about servers and groups.
func (s *Server) clusterCalls() map[string]rpc.UnaryHandler {
	recoveries := &recoveryService{cfg: s.cfg, dir: s.dir, replicas: s.replicas, router: s.router, started: s.cfg.Clock.Now()}
	return map[string]rpc.UnaryHandler{
		meta.CallServer:         handle(s.status.serverState),
		meta.CallGroup:          handle(s.status.groupState),
		meta.CallActivity:       handle(s.status.activity),
		meta.CallRegister:       handle(s.chunkMembers.register),
		meta.CallDrain:          handle(s.chunkMembers.drain),
		meta.CallRemove:         handle(s.remove),
		meta.CallJoin:           handle(s.metaMembers.join),
		meta.CallTransfer:       handle(s.metaMembers.transfer),
		meta.CallPrepareVersion: handle(s.upgrader.prepare),
		meta.CallSetPolicy:      handle(s.balancer.setPolicy),
		callAcceptRecovery:      handle(s.balancer.acceptRecovery),
		callMembers:             handle(s.placer.committedMembers),
		callReplicas:            handle(s.placer.reportReplicas),
		callHeldLeases:          handle(s.replicas.heldLeases),
		callFlood:               handle(s.floods.note),
		meta.CallSurvivor:       handle(recoveries.describe),
		meta.CallRecover:        handle(recoveries.recover),
		meta.CallAcceptRollback: handle(recoveries.acceptRollback),
		callSkipDriveIDs:        handle(recoveries.skipDriveIDs),
		snapshot.CallRelist:     handle(recoveries.relistDrive),
	}
}

// contentCalls are about backups, checks and the records of the control plane.
func (s *Server) contentCalls(records *recordService) map[string]rpc.UnaryHandler {
	backups := &backupService{cfg: s.cfg, replicas: s.replicas, upgrader: s.upgrader, balancer: s.balancer, writeLogs: s.writeLogs, holds: s.holds}
	return map[string]rpc.UnaryHandler{
		snapshot.CallHold:     handle(backups.holdBlocks),
		snapshot.CallOpen:     handle(backups.openSnapshot),
		snapshot.CallRead:     handle(backups.readSnapshot),
		snapshot.CallBlocks:   handle(backups.inspectBlocks),
		snapshot.CallImport:   handle(backups.importBackup),
		snapshot.CallStub:     handle(backups.restoreStub),
		meta.CallRecords:      handle(records.list),
		meta.CallPutRecord:    handle(records.put),
		meta.CallDeleteRecord: handle(records.delete),
		meta.CallWatchRecords: handle(records.watch),
	}
}

// driveCalls are about drives and their sessions.
func (s *Server) driveCalls(sessions *sessionService) map[string]rpc.UnaryHandler {
	settings, tiers := &settingService{replicas: s.replicas}, &tierService{replicas: s.replicas}
	merges, histories := &mergeService{replicas: s.replicas, snapshots: s.snapshots}, &historyService{s.replicas}
	mirrors := &mirrorService{replicas: s.replicas}
	return map[string]rpc.UnaryHandler{
		meta.CallHiddenDrives:     handle(s.drives.listHidden),
		meta.CallDrives:           handle(s.drives.list),
		meta.CallDriveChanges:     handle(s.drives.changes),
		meta.CallFindDrive:        handle(s.drives.find),
		meta.CallCreate:           handle(s.drives.create),
		meta.CallDelete:           handle(s.drives.delete),
		meta.CallInitDrive:        handle(s.drives.initDrive),
		meta.CallDropDrive:        handle(s.drives.dropDrive),
		meta.CallFork:             handle(s.drives.fork),
		callInitFork:              handle(s.drives.initFork),
		meta.CallFindSnapshot:     handle(s.drives.openSnapshotDrive),
		meta.CallMoveDrive:        handle(s.moves.move),
		meta.CallResidence:        handle(s.moves.residence),
		callMoveState:             handle(s.moves.state),
		callReceiveMove:           handle(s.moves.receive),
		callArrive:                handle(s.moves.arrive),
		callEndMove:               handle(s.moves.end),
		callArrivals:              handle(s.moves.arrivals),
		callRecheckDrives:         handle(s.drives.checker.recheck),
		callListMoved:             handle(s.moves.listMoved),
		meta.CallSetQuota:         handle(settings.setQuota),
		meta.CallSetDirQuota:      handle(settings.setDirQuota),
		meta.CallDirQuotas:        handle(settings.dirQuotas),
		meta.CallSetSettings:      handle(settings.setSettings),
		meta.CallSetSharedPages:   handle(settings.setSharedPages),
		meta.CallSetPacking:       handle(settings.setPacking),
		meta.CallSetLimits:        handle(settings.setLimits),
		meta.CallSetTiers:         handle(tiers.setTiers),
		meta.CallListed:           handle(s.replicas.listed),
		callUsesIDs:               handle(s.replicas.usesIDs),
		meta.CallLocate:           handle(tiers.locate),
		meta.CallClaimBucket:      handle(tiers.claimBucket),
		meta.CallCheckOwner:       handle(tiers.checkOwner),
		meta.CallDriveSource:      handle(mirrors.source),
		meta.CallBeginImport:      handle(mirrors.beginImport),
		meta.CallFinishImport:     handle(mirrors.finishImport),
		meta.CallDetach:           handle(mirrors.detach),
		meta.CallSetService:       handle(mirrors.setService),
		meta.CallSetCopying:       handle(mirrors.setCopying),
		meta.CallListPushed:       handle(mirrors.listPushed),
		meta.CallRecordPushed:     handle(mirrors.recordPushed),
		meta.CallPutObjects:       handle(mirrors.putObjects),
		meta.CallListObjects:      handle(mirrors.listObjects),
		meta.CallStatObjects:      handle(mirrors.statObjects),
		meta.CallCreateSnapshot:   handle(s.snapshots.create),
		meta.CallDeleteSnapshot:   handle(s.snapshots.delete),
		meta.CallInspectSnapshot:  handle(s.snapshots.inspect),
		meta.CallForkStates:       handle(s.snapshots.forkStates),
		meta.CallDescendants:      handle(s.snapshots.descendants),
		meta.CallDriveHistory:     handle(s.snapshots.family),
		meta.CallSetSchedule:      handle(s.snapshots.setSchedule),
		meta.CallDiff:             handle(s.snapshots.diff),
		meta.CallReadFile:         handle(s.snapshots.readFile),
		meta.CallMerge:            handle(merges.merge),
		meta.CallProgress:         handle(merges.progress),
		meta.CallLimitHistory:     handle(histories.limitHistory),
		meta.CallSetHistory:       handle(histories.setHistory),
		meta.CallRevert:           handle(histories.revert),
		meta.CallRollbackDrive:    handle(merges.rollbackDrive),
		meta.CallRollbackWithUndo: handle(merges.rollbackWithUndo),
		meta.CallCheckRollback:    handle(merges.checkRollback),
		meta.CallEndSession:       handle(sessions.end),
		meta.CallRevoke:           handle(sessions.revoke),
		meta.CallNextSerial:       handle(sessions.nextSerial),
		meta.CallCarryTokens:      handle(sessions.carryTokens),
		meta.CallRetireBearers:    handle(sessions.retireBearers),
		meta.CallDiscardWriteLog:  handle(s.writeLogs.discard),
	}
}

// serveStream reads the greeting of a client's stream and hands it to its
// group.
func (s *Server) serveStream(fs rpc.FrameStream) error {
	b, err := fs.Recv()
	if err != nil {
		return err
	}
	g, err := meta.DecodeGreeting(b)
	if err != nil {
		return errs.E("session.greeting", errs.Other, "from "+fs.Peer(), err)
	}
	if g.Cluster != s.cfg.Cluster {
		return errs.E("session.greeting", errs.Mismatch, fmt.Sprintf("this is cluster %s, the client wants another", s.cfg.clusterHex()), nil).
			WithHint("check --servers or --data")
	}
	if err := s.incarnation.checkClient(fs.Context()); err != nil {
		return err
	}
	if err := s.incarnation.checkConfirmed(fs.Context()); err != nil {
		return err
	}
	h, err := s.replicas.host(g.Group)
	if errs.Is(err, errs.NotLeader) {
		return refuse(fs, &meta.NotLeader{Address: errs.HintOf(err)})
	} else if err != nil {
		return err
	}
	return h.streams.serve(fs)
}

// serveFeed hands a call to the feed of its group.
func (s *Server) serveFeed(ctx context.Context, q *meta.FeedCall) (*meta.FeedReply, error) {
	h, err := s.replicas.led(q.Group)
	if err != nil {
		return nil, err
	} else if rpc.HoldsKey(ctx) {
		return h.feed.next(ctx, *q)
	}
	return h.feed.nextWithToken(ctx, h.guard, q)
}

// handle decodes a JSON call and encodes its reply.
func handle[Q, R any](fn func(context.Context, *Q) (*R, error)) rpc.UnaryHandler {
	return func(ctx context.Context, req []byte) ([]byte, error) {
		q := new(Q)
		if err := json.Unmarshal(req, q); err != nil {
			return nil, errs.E("admin.decode", errs.Invalid, "call is not valid JSON", err)
		}
		r, err := fn(ctx, q)
		if err != nil {
			return nil, err
		}
		return json.Marshal(r)
	}
}

// maxText bounds what an administrator's call may put into the log besides
// names of drives: an entry that does not fit would fail with all that shares it.
const maxText = 256

// requireClusterKey refuses the calls unless the caller has the cluster key.
func requireClusterKey(methods map[string]rpc.UnaryHandler) map[string]rpc.UnaryHandler {
	for name, h := range methods {
		methods[name] = func(ctx context.Context, req []byte) ([]byte, error) {
			if !rpc.HoldsKey(ctx) {
				return nil, errs.E("admin."+name, errs.Refused, "this needs the cluster's key", nil).
					WithHint("name the key file with --key, or the data directory of the local cluster with --data")
			}
			return h(ctx, req)
		}
	}
	return methods
}

func (s *Server) remove(ctx context.Context, q *meta.RemoveCall) (*meta.Empty, error) {
	switch q.Server.Role {
	case meta.MetaServer:
		return &meta.Empty{}, s.metaMembers.remove(ctx, q.Server)
	case meta.ChunkServer:
		return &meta.Empty{}, s.chunkMembers.remove(ctx, q.Server, q.Force)
	}
	return nil, errs.E("", errs.Invalid, fmt.Sprintf("unknown role %.20q", q.Server.Role), nil)
}
