package console

import (
	"context"
	"encoding/json"
	"sync"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/internal/errs"
)

// Cluster has the fields of `agentdrive status --json` that do not grow with the
// number of drives.
type Cluster struct {
	ID        string    `json:"cluster"`
	Healthy   bool      `json:"healthy"`
	Serving   bool      `json:"serving"`
	Problems  []Problem `json:"problems"`
	Servers   []Server  `json:"servers"`
	Copies    int       `json:"copies"`
	Repair    Backlog   `json:"repair" doc:"Missing copies"`
	Rebalance Backlog   `json:"rebalance" doc:"Blocks that are to move to other servers"`

	Totals     Totals `json:"totals"`
	Throughput []Rate `json:"throughput"`
}

// Problem is one reason why the cluster is not healthy.
type Problem struct {
	Cause  string `json:"cause"`
	Remedy string `json:"remedy"`
}

// Server is a metadata or chunk server.
type Server struct {
	Role       string      `json:"role"`
	ID         uint32      `json:"id"`
	Address    string      `json:"address"`
	State      string      `json:"state"`
	Membership string      `json:"membership,omitempty"`
	Domain     string      `json:"domain,omitempty"`
	Groups     []RaftGroup `json:"groups"`
	Space      *Space      `json:"space,omitempty"`
}

// RaftGroup is a server's part in one group.
type RaftGroup struct {
	ID     uint32 `json:"id"`
	Leader bool   `json:"leader"`
}

// Space is the disk usage of a server, in bytes.
type Space struct {
	Used uint64 `json:"used"`
	Live uint64 `json:"live"`
	Free uint64 `json:"free"`
}

// Backlog is background work that remains.
type Backlog struct {
	Blocks      uint64 `json:"blocks"`
	Bytes       uint64 `json:"bytes"`
	SecondsLeft uint64 `json:"seconds_left,omitempty"`
	Blocked     string `json:"blocked,omitempty"`
}

// Totals sums up the drives of all workspaces.
type Totals struct {
	Drives int    `json:"drives"`
	Mounts int    `json:"mounts"`
	Bytes  uint64 `json:"bytes"`
	Files  uint64 `json:"files"`

	UnknownDrives int `json:"unknownDrives,omitempty" doc:"Drives whose mounts, bytes and files are left out, because their group does not answer"`
}

// statusCache keeps the load on the servers independent of the number of browsers.
type statusCache struct {
	mu     sync.Mutex // held while the servers are queried
	at     time.Time
	latest Cluster
	err    error
}

func (c *statusCache) get(ctx context.Context, storage *Storage) (Cluster, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.at) >= sampleInterval {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		c.latest, c.err = loadStatus(ctx, storage)
		c.at = time.Now()
	}
	return c.latest, c.err
}

func loadStatus(ctx context.Context, storage *Storage) (Cluster, error) {
	var status struct {
		Cluster
		Drives []struct {
			Bytes, Files uint64
			Unknown      bool `json:"usage_unknown"`
		}
		Mounts []struct{ Drive, Dir string }
	}
	text, err := storage.Status(ctx)
	if err == nil {
		err = json.Unmarshal(text, &status)
	}
	totals := &status.Totals
	for _, d := range status.Drives {
		totals.Drives++
		totals.Bytes += d.Bytes
		totals.Files += d.Files
		if d.Unknown {
			totals.UnknownDrives++
		}
	}
	for _, m := range status.Mounts {
		if m.Drive != "" && m.Dir != FilesSession { // the drives of volumes have no name here
			totals.Mounts++
		}
	}
	return status.Cluster, err
}

func (s *Service) cluster(ctx context.Context, req *api.Request) (any, error) {
	if !s.isOperator(req.Principal) {
		return nil, errs.E("", errs.Access, "only administrators of workspace "+s.OperatorWorkspace+" may see the cluster", nil)
	}
	c, err := s.status.get(ctx, s.Storage)
	if err != nil {
		return nil, err
	}
	c.Throughput = s.traffic.recent(ctx, s.Storage.Meta).of(allDrives)
	return c, nil
}
