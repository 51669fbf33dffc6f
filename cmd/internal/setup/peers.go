package setup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"syscall"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

const probeTimeout = 5 * time.Second

func connect(servers []string, key *trust.Key) (*metaclient.Client, error) {
	return metaclient.New(metaclient.Config{Servers: servers, Network: rpc.TCP{}, Key: key})
}

// isListening fails if a port neither accepts nor refuses a connection.
func isListening(ctx context.Context, h Host, address string) (bool, error) {
	conn, err := (&net.Dialer{Timeout: probeTimeout}).DialContext(ctx, "tcp", address)
	switch {
	case err == nil:
		return true, conn.Close()
	case errors.Is(err, syscall.ECONNREFUSED):
		return false, nil
	}
	return false, errs.E("", errs.Unavailable, "cannot reach "+address, err).WithHint("check the address and that the host is up, and " + h.firewallHint())
}

// probe returns the ID of the cluster whose metadata server runs on a host, or "" if none runs there yet.
func (s *installer) probe(ctx context.Context, h Host) (cluster string, _ error) {
	listening, err := isListening(ctx, h, h.metaAddress())
	if err == nil {
		_, err = isListening(ctx, h, h.chunkAddress())
	}
	if err != nil || !listening {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	mc, err := connect([]string{h.metaAddress()}, s.key)
	if err != nil {
		return "", err
	}
	defer mc.Close()
	var hello meta.HelloReply
	err = mc.Any(ctx, meta.CallHello, &meta.Empty{}, &hello)
	if errs.Is(err, errs.Mismatch) {
		return "", refuse(errs.Mismatch, fmt.Sprintf("%s has another cluster key than %s", h, s.KeyFile),
			"copy the key from that host, and run this command again; all hosts need the same file")
	} else if err != nil {
		return "", errs.E("", errs.Unavailable, "no metadata server answers at "+h.metaAddress(), err).
			WithHint("in HOST:PORT, name the port of the metadata server, which is 7001 by default; if that port is right, try again")
	}
	return hello.Cluster, nil
}

// missingFounders returns the other hosts of a new cluster that have not started yet.
func (s *installer) missingFounders(ctx context.Context) (missing []Host, _ error) {
	for _, h := range s.Hosts {
		if h == s.self.Host {
			continue
		}
		switch cluster, err := s.probe(ctx, h); {
		case err != nil:
			return nil, err
		case cluster == "":
			missing = append(missing, h)
		case cluster != s.cluster:
			return nil, refuse(errs.Mismatch, fmt.Sprintf("%s was set up with another list of hosts than %s", h, joinHosts(s.Hosts)),
				fmt.Sprintf("use the list in its %s; to add this host to its running cluster, run `agentdrive setup --join %s`", s.Config.File(metaserver), h))
		}
	}
	return missing, nil
}

// fetchMap asks the leader of a running cluster for its map.
func fetchMap(ctx context.Context, mc *metaclient.Client) (*meta.MapReply, error) {
	view, err := mc.Map(ctx)
	if err == nil {
		view = new(meta.MapReply)
		err = mc.Leader(ctx, 0, meta.CallMap, &meta.MapCall{Fresh: true}, view)
	}
	if err == nil {
		err = view.CheckConfirmed()
	}
	if err != nil {
		return nil, errs.E("", errs.Other, "the cluster is not serving", err).
			WithHint("finish `agentdrive setup --hosts` on all its hosts, or run `agentdrive status` on one of them")
	}
	return view, nil
}

// lastIDRecord has the last server ID that was given to a joining host.
const lastIDRecord = "setup/last-id"

// reserveID returns an ID that no server of either kind has had, and that no other caller gets.
func reserveID(ctx context.Context, mc *metaclient.Client, view *meta.MapReply) (uint32, error) {
	for {
		var reply meta.RecordsReply
		if err := mc.Leader(ctx, 0, meta.CallRecords, &meta.RecordsCall{Prefix: lastIDRecord, Limit: 1}, &reply); err != nil {
			return 0, err
		}
		call := meta.PutRecordCall{Key: lastIDRecord, Nonce: rand.Uint64()}
		var last uint32
		for _, record := range reply.Records {
			if err := json.Unmarshal(record.Value, &last); err != nil {
				return 0, errs.E("", errs.Corrupt, "the record "+lastIDRecord, err)
			}
			call.Expect = record.Revision
		}
		id := max(last, highestID(view)) + 1
		call.Value = fmt.Append(nil, id)
		err := mc.Leader(ctx, 0, meta.CallPutRecord, &call, new(meta.RecordRevision))
		if !errs.Is(err, errs.Exist) && !errs.Is(err, errs.Again) { // otherwise another host was faster
			return id, err
		}
	}
}

// highestID covers servers that are down, and those that have been removed.
func highestID(view *meta.MapReply) (id uint32) {
	for _, servers := range [][]meta.ServerInfo{view.MetaServers, view.ChunkServers} {
		for _, server := range servers {
			id = max(id, uint32(server.ID))
		}
	}
	for _, server := range view.Inactive {
		id = max(id, server.ID)
	}
	return id
}
