package server

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"time"

	"google.golang.org/grpc"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// register puts the services on a gRPC server.
func (s *Server) register(gs grpc.ServiceRegistrar) {
	ec := errorCodec("client")
	rpc.RegisterFrames(gs, ec, s.serveStream)
	rpc.RegisterUnary(gs, ec, peerService, requireClusterKey(map[string]rpc.UnaryHandler{callTerm: s.answerTerm, callReport: s.answerReport}))
	admin := requireClusterKey(map[string]rpc.UnaryHandler{
		meta.CallRegister:   handle(s.registerChunk),
		meta.CallDrives:     handle(s.drives),
		meta.CallFindDrive:  handle(s.findDrive),
		meta.CallCreate:     handle(s.createDrive),
		meta.CallDelete:     handle(s.deleteDrive),
		meta.CallInitDrive:  handle(s.initDrive),
		meta.CallDropDrive:  handle(s.dropDrive),
		meta.CallServer:     handle(s.serverState),
		meta.CallGroup:      handle(s.groupState),
		meta.CallEndSession: handle(s.endSession),
		meta.CallSetQuota:   handle(s.setQuota),
		meta.CallSetTiers:   handle(s.setTiers),
		meta.CallSetPacking: handle(s.setPacking),
		meta.CallSetLimits:  handle(s.setLimits),
		meta.CallActivity:   handle(s.activity),
		meta.CallLocate:     handle(s.locate),
		meta.CallRevoke:     handle(s.revoke),
		meta.CallNextSerial: handle(s.nextSerial),

		meta.CallCarryTokens:   handle(s.carryTokens),
		meta.CallRetireBearers: handle(s.retireBearers),

		meta.CallDrain:     handle(s.drain),
		meta.CallRemove:    handle(s.remove),
		meta.CallSetPolicy: handle(s.setPolicy),
		meta.CallJoin:      handle(s.join),
		meta.CallTransfer:  handle(s.transfer),
		callMembers:        handle(s.committedMembers),
		callAcceptRecovery: handle(s.acceptRecovery),
		callReplicas:       handle(s.reportReplicas),
		callFlood:          handle(s.noteFlood),

		meta.CallAcceptRollback: handle(s.acceptRollback),
		meta.CallSurvivor:       handle(survivor{s}.describe),
		meta.CallRecover:        handle(survivor{s}.recover),
		callSkipDriveIDs:        handle(s.skipDriveIDs),
		meta.CallClaimBucket:    handle(s.claimBucket),
		meta.CallCheckOwner:     handle(s.checkOwner),

		meta.CallPrepareVersion:  handle(s.prepareVersion),
		meta.CallDiscardWriteLog: handle(s.discardWriteLog),

		meta.CallRecords:      handle(s.records),
		meta.CallPutRecord:    handle(s.putRecord),
		meta.CallDeleteRecord: handle(s.deleteRecord),
		meta.CallWatchRecords: handle(s.watchRecords),
	})
	maps.Copy(admin, s.snapshotCalls())
	maps.Copy(admin, s.familyCalls())
	maps.Copy(admin, s.dirQuotaCalls())
	// Mounts need these, and have tokens only.
	admin[meta.CallHello] = handle(s.hello)
	admin[meta.CallMap] = handle(s.clusterMap)
	admin[meta.CallLeader] = handle(s.leader)
	admin[meta.CallFeed] = handle(s.serveFeed)
	admin[meta.CallCheckTokenName] = handle(s.checkTokenName)
	admin[meta.CallHeldVolume] = handle(s.heldVolume)
	admin[meta.CallWriteLog] = handle(s.updateWriteLog)
	rpc.RegisterUnary(gs, ec, meta.AdminService, s.forOwnFormation(admin))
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
		return errs.E("session.greeting", errs.Mismatch, fmt.Sprintf("this is cluster %s, the client wants another", s.clusterHex()), nil).
			WithHint("check --servers or --data")
	}
	if err := s.checkClientFormation(fs.Context()); err != nil {
		return err
	}
	h, err := s.host(g.Group)
	if errs.Is(err, errs.NotLeader) {
		return refuse(fs, &meta.NotLeader{Address: errs.HintOf(err)})
	} else if err != nil {
		return err
	}
	return h.streams.serve(fs)
}

// serveFeed hands a call to the feed of its group.
func (s *Server) serveFeed(ctx context.Context, q *meta.FeedCall) (*meta.FeedReply, error) {
	h, err := s.led(q.Group)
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

func (s *Server) hello(context.Context, *meta.Empty) (*meta.HelloReply, error) {
	r := &meta.HelloReply{Cluster: s.clusterHex(), Server: s.cfg.ID, Version: s.cfg.Version, MaxClusterVersion: s.cfg.MaxClusterVersion}
	r.Formation, r.Directory = s.cfg.Mux.Formation(), s.directory
	for _, identity := range s.cfg.Key.Identities() {
		r.Issuers = append(r.Issuers, identity)
	}
	for _, h := range s.replicas.all() {
		r.Groups = append(r.Groups, h.id)
	}
	return r, nil
}

// leaderLimit is how long Leader waits for one: a client that asked a server which
// then hangs finds out.
const leaderLimit = 30 * time.Second

// leader tells clients of an election: those whose leader hangs, or is cut off,
// would only guess by its silence.
func (s *Server) leader(ctx context.Context, q *meta.LeaderCall) (*meta.LeaderReply, error) {
	h, err := s.host(q.Group)
	if errs.Is(err, errs.NotLeader) && !q.Forwarded {
		return s.askForLeader(ctx, *q)
	} else if err != nil {
		return nil, err
	}
	wait, cancel := context.WithTimeout(ctx, leaderLimit)
	defer cancel()
	term, leader, err := h.group.Successor(wait, q.After)
	if errs.Is(err, errs.Timeout) && ctx.Err() == nil {
		return &meta.LeaderReply{Term: q.After}, nil
	} else if err != nil {
		return nil, err
	}
	return &meta.LeaderReply{Term: term, Address: leader.Addr, Here: leader.ID == s.cfg.ID}, nil
}

// clusterMap answers from this server's copy, which may be behind: a client
// that finds a server missing asks again. A fresh map comes from the leader.
func (s *Server) clusterMap(ctx context.Context, q *meta.MapCall) (r *meta.MapReply, err error) {
	if q.Fresh {
		err = s.leading(ctx, 0, func(_ *host, v kv.View) (err error) {
			r, err = s.mapFrom(v)
			return err
		})
		return r, err
	}
	v, err := s.root.group.View()
	if err != nil {
		return nil, err
	}
	defer v.Release()
	if version, err := state.MapVersion(v); err == nil && q.Known != 0 && q.Known == version {
		return &meta.MapReply{Unchanged: true, Version: version, MetaServers: s.metaServers(), ClusterVersion: s.clusterVersion()}, nil
	}
	return s.mapFrom(v)
}

func (s *Server) mapFrom(v kv.View) (*meta.MapReply, error) {
	m, ok, err := state.ReadMap(v)
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, errs.E("cluster.map", errs.Unavailable, "the cluster is still forming", nil)
	}
	r := &meta.MapReply{
		Cluster: s.clusterHex(), Version: m.Version,
		Copies: int(m.Cluster.Copies), Quorum: int(m.Cluster.Quorum), MinCopies: int(m.Cluster.MinCopies),
		Groups: int(m.Cluster.Groups), PGs: m.Cluster.PGs, ClusterVersion: s.clusterVersion(),
	}
	formed, err := state.Formation(v)
	if err != nil {
		return nil, err
	}
	r.Formation = formed.ID
	if r.Layout, err = state.Layout(v); err != nil {
		return nil, err
	}
	membership, err := state.ReadMembership(v)
	if err != nil {
		return nil, err
	}
	r.MetaServers, r.Inactive = s.metaServers(), membership.Inactive
	r.CopiesRaised = int64(membership.CopiesRaised)
	r.DownAfter = cmp.Or(time.Duration(membership.DownAfter), meta.DefaultDownAfter)
	for _, c := range m.Servers {
		r.ChunkServers = append(r.ChunkServers, meta.ServerInfo{ID: c.ID, Address: c.Address, Host: c.Host, Rack: c.Rack, Zone: c.Zone})
	}
	for _, p := range m.Placements {
		info := meta.PlacementInfo{Epoch: p.Epoch}
		if p.Epoch <= membership.SingleCopyEpochs {
			info.Copies = 1
		}
		for _, c := range p.Servers {
			info.Servers = append(info.Servers, meta.ServerInfo{ID: c.ID, Host: c.Host, Rack: c.Rack, Zone: c.Zone})
		}
		r.Placements = append(r.Placements, make([]meta.PlacementInfo, p.Epoch-1-r.Epoch())...) // pruned
		r.Placements = append(r.Placements, info)
	}
	return r, nil
}

// led returns the replica of a group that this server believes it leads, or an error that names the leader.
func (s *Server) led(group uint32) (*host, error) {
	h, err := s.host(group)
	if err == nil && !h.isLeading() {
		return nil, h.leadingError()
	}
	return h, err
}

// leading gives a view of a group's state that is linearizable, or an error
// that names the leader.
func (s *Server) leading(ctx context.Context, group uint32, fn func(*host, kv.View) error) error {
	h, err := s.host(group)
	if err != nil {
		return err
	}
	if !h.isLeading() {
		return h.leadingError()
	}
	if err := h.confirm(ctx); err != nil {
		return err
	}
	v, err := h.group.View()
	if err != nil {
		return err
	}
	defer v.Release()
	return fn(h, v)
}

// leadingHost returns the replica of a group after confirming that it leads.
func (s *Server) leadingHost(ctx context.Context, group uint32) (leader *host, err error) {
	err = s.leading(ctx, group, func(h *host, _ kv.View) error {
		leader = h
		return nil
	})
	return leader, err
}

func (s *Server) registerChunk(ctx context.Context, q *meta.RegisterCall) (*meta.MapReply, error) {
	if q.Cluster != s.clusterHex() {
		return nil, errs.E("server.register", errs.Mismatch,
			fmt.Sprintf("chunk server %d belongs to cluster %s, this is %s", q.Server.ID, q.Cluster, s.clusterHex()), nil).
			WithHint("start it with the --peers of its own cluster, or on an empty --data directory")
	}
	in := q.Server
	for _, text := range []string{in.Address, in.Host, in.Rack, in.Zone} {
		if len(text) > maxText {
			return nil, errs.E("server.register", errs.NameTooLong,
				fmt.Sprintf("an address or failure domain of %d bytes, the limit is %d", len(text), maxText), nil)
		}
	}
	if err := s.checkJoin(ctx, q); err != nil {
		return nil, err
	}
	if err := s.checkUnique(ctx, q); err != nil {
		return nil, err
	}
	_, err := s.root.submit(ctx, &state.PutServer{Server: state.Server{ID: in.ID, Address: in.Address, Host: in.Host, Rack: in.Rack, Zone: in.Zone}})
	if err != nil {
		return nil, err
	}
	return s.clusterMap(ctx, &meta.MapCall{})
}

// maxText bounds what an administrator's call may put into the log besides
// names of drives: an entry that does not fit would fail with all that shares it.
const maxText = 256

func driveInfo(d state.Drive) meta.DriveInfo {
	return meta.DriveInfo{ID: d.ID, Name: d.Name, Group: d.Group, Created: d.Created}
}

func (s *Server) findDrive(ctx context.Context, q *meta.DriveCall) (*meta.DriveInfo, error) {
	if drive, snapshot, ok := meta.SplitSnapshot(q.Name); ok {
		return s.findSnapshotDrive(ctx, drive, snapshot)
	}
	var info meta.DriveInfo
	err := s.leading(ctx, 0, func(_ *host, v kv.View) error {
		d, err := state.FindDrive(v, q.Name)
		if err == nil && d.Deleting {
			err = errs.E("drive.find", errs.NotExist, fmt.Sprintf("drive %q is being deleted", q.Name), nil)
		}
		info = driveInfo(d)
		return err
	})
	return &info, err
}

// createDrive records the name in group 0 and makes the root in the drive's group. A
// crash between the two leaves a drive without a root. Creating it again completes it,
// and so does background maintenance.
func (s *Server) createDrive(ctx context.Context, q *meta.DriveCall) (*meta.DriveInfo, error) {
	if err := state.CheckDriveName(q.Name); err != nil {
		return nil, err
	}
	res, err := s.root.submit(ctx, &state.CreateDrive{Name: q.Name, Group: cmp.Or(q.Group, s.leastLoadedGroup())})
	if err != nil {
		if !q.IfNotExists || !errs.Is(err, errs.Exist) {
			return nil, err
		}
		info, err := s.findDrive(ctx, q)
		if err != nil {
			return nil, err
		}
		return info, s.initDriveIn(ctx, *info)
	}
	d, err := decodeDrive(res)
	if err != nil {
		return nil, err
	}
	// As in initDrive: mounts go by the lowest version of all groups.
	if err := s.raiseVersion(ctx, s.root); err != nil {
		s.cfg.Log.Debug("cannot raise the cluster version yet", "group", 0, "err", err)
	}
	info := driveInfo(d)
	return &info, s.initDriveIn(ctx, info)
}

func decodeDrive(res any) (state.Drive, error) {
	b, ok := res.(*meta.BytesResult)
	if !ok {
		return state.Drive{}, errs.E("drive", errs.Corrupt, "unexpected result", nil)
	}
	return state.DecodeDrive(b.Data)
}

// deleteDrive marks the drive in group 0, drops it in its group, and forgets it. If it
// is interrupted, another deletion or background maintenance completes it. If the group
// refuses, the mark is removed.
func (s *Server) deleteDrive(ctx context.Context, q *meta.DriveCall) (*meta.Empty, error) {
	if len(q.Name) > state.MaxDriveName {
		return nil, errs.E("drive.delete", errs.NotExist, fmt.Sprintf("no drive has a name of %d bytes", len(q.Name)), nil)
	}
	res, err := s.root.submit(ctx, &state.MarkDrive{Name: q.Name, Deleting: true})
	if err != nil {
		return nil, err
	}
	d, err := decodeDrive(res)
	if err != nil {
		return nil, err
	}
	err = s.finishDelete(ctx, d, q.Force)
	if errs.Is(err, errs.Busy) {
		if _, undo := s.root.submit(ctx, &state.MarkDrive{Name: q.Name}); undo != nil {
			return nil, undo
		}
	}
	return &meta.Empty{}, err
}

func (s *Server) finishDelete(ctx context.Context, d state.Drive, force bool) error {
	call := &meta.GroupDriveCall{Group: d.Group, Drive: d.ID, Name: d.Name, Force: force}
	if err := s.callGroup(ctx, d.Group, meta.CallDropDrive, call, &meta.Empty{}); err != nil {
		return err
	}
	_, err := s.root.submit(ctx, &state.RemoveDrive{Name: d.Name})
	return err
}

func (s *Server) initDrive(ctx context.Context, q *meta.GroupDriveCall) (*meta.Empty, error) {
	if err := state.CheckDriveName(q.Name); err != nil {
		return nil, err
	}
	if h, err := s.host(q.Group); err == nil {
		// The first drive of a new cluster should not have to wait for the next
		// maintenance pass to get the newest version.
		if err := s.raiseVersion(ctx, h); err != nil {
			s.cfg.Log.Debug("cannot raise the cluster version yet", "group", h.id, "err", err)
		}
	}
	return s.inGroup(ctx, q.Group, &state.InitDrive{Drive: q.Drive, Name: q.Name})
}

func (s *Server) dropDrive(ctx context.Context, q *meta.GroupDriveCall) (*meta.Empty, error) {
	var drives []meta.DriveID
	var err error
	if q.Force { // each in an entry of its own, from which the leader learns whose sessions end
		drives, err = s.snapshotReaders(ctx, q.Group, q.Drive)
	}
	for _, id := range append(drives, q.Drive) {
		if err == nil {
			_, err = s.inGroup(ctx, q.Group, &state.DropDrive{Drive: id, Force: q.Force})
		}
	}
	return &meta.Empty{}, err
}

func (s *Server) endSession(ctx context.Context, q *meta.EndSessionCall) (*meta.Empty, error) {
	return s.inGroup(ctx, q.Group, &state.CloseSession{Session: q.Session})
}

func (s *Server) setQuota(ctx context.Context, q *meta.QuotaCall) (*meta.Empty, error) {
	return s.inGroup(ctx, q.Group, quotaOp(q))
}

func quotaOp(q *meta.QuotaCall) *state.SetQuota {
	op := &state.SetQuota{Drive: q.Drive}
	if op.SetBytes = q.MaxBytes != nil; op.SetBytes {
		op.MaxBytes = *q.MaxBytes
	}
	if op.SetFiles = q.MaxFiles != nil; op.SetFiles {
		op.MaxFiles = *q.MaxFiles
	}
	return op
}

// inGroup proposes an operation to a group that this server leads.
func (s *Server) inGroup(ctx context.Context, group uint32, op state.Internal) (*meta.Empty, error) {
	h, err := s.host(group)
	if err != nil {
		return nil, err
	}
	if !h.isLeading() {
		return nil, h.leadingError()
	}
	_, err = h.submit(ctx, op)
	return &meta.Empty{}, err
}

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
