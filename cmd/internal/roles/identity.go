package roles

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/datadir"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/metaclient"
)

// identity says whose directory this is; kept in identity.json.
type identity struct {
	Version int    `json:"version"`
	Cluster string `json:"cluster"` // hex
	Role    string `json:"role"`
	ID      uint32 `json:"id"`
}

const (
	identityName    = "identity.json"
	identityVersion = 1
)

// claim makes a server's directory its own, or checks that it is. The cluster
// is the one given, the directory's, or what found tells, in this order.
func claim(c *cluster.ServerConfig, found func() ([16]byte, error)) error {
	if err := os.MkdirAll(c.Data, 0o755); err != nil {
		return errs.E("server.claim", errs.IO, c.Data, err)
	}
	if notice, _ := datadir.HideServerFromGit(c.Data); notice != "" { // a server must also start on a full disk
		slog.Info(notice)
	}
	name := filepath.Join(c.Data, identityName)
	b, err := os.ReadFile(name)
	if os.IsNotExist(err) {
		if c.Cluster == ([16]byte{}) {
			if c.Cluster, err = found(); err != nil {
				return err
			}
		}
		return atomicfile.WriteJSON(name, identity{identityVersion, hex.EncodeToString(c.Cluster[:]), c.Role, c.ID})
	}
	if err != nil {
		return errs.E("server.claim", errs.IO, name, err)
	}
	return checkIdentity(c, name, b)
}

// checkOwnDirectory is claim without its effects. It accepts an unclaimed directory.
func checkOwnDirectory(c cluster.ServerConfig) error {
	name := filepath.Join(c.Data, identityName)
	b, err := os.ReadFile(name)
	if err != nil {
		return nil // claim reports it, unless the file is just missing
	}
	return checkIdentity(&c, name, b)
}

// checkIdentity compares a directory's identity with what the server should be.
func checkIdentity(c *cluster.ServerConfig, name string, b []byte) error {
	var id identity
	if err := json.Unmarshal(b, &id); err != nil {
		return errs.E("server.claim", errs.Corrupt, name, err).
			WithHint("restore the file from a backup; the other files in the directory are not affected")
	}
	if id.Version > identityVersion {
		return errs.E("server.claim", errs.Version, fmt.Sprintf("%s has version %d", name, id.Version), nil).
			WithHint("upgrade this program to the version that wrote the directory")
	}
	if id.Role != c.Role || id.ID != c.ID {
		return errs.E("server.claim", errs.Mismatch, fmt.Sprintf("%s belongs to %s %d, not to %s %d", c.Data, id.Role, id.ID, c.Role, c.ID), nil).
			WithHint("start it on its own directory: check --data, --id and which disk is mounted there; " +
				"if this is a new disk whose first start had a wrong --id, use another empty directory")
	}
	own, err := metaclient.Cluster(id.Cluster)
	if err != nil {
		return errs.E("server.claim", errs.Corrupt, name, err)
	}
	if c.Cluster != ([16]byte{}) && c.Cluster != own {
		return errs.E("server.claim", errs.Mismatch, fmt.Sprintf("%s belongs to cluster %s, not to %x", c.Data, id.Cluster, c.Cluster), nil).
			WithHint("start it with its own cluster, or on an empty --data directory")
	}
	c.Cluster = own
	return nil
}

// derivedCluster is the id of a cluster formed by hand: all its metadata
// servers are given the same list of peers, and agree on the id without
// talking.
func derivedCluster(peers []cluster.Peer) [16]byte {
	var lines []string
	for _, p := range peers {
		lines = append(lines, fmt.Sprintf("%d=%s\n", p.ID, p.Address))
	}
	slices.Sort(lines)
	h := sha256.New()
	fmt.Fprint(h, "agentdrive cluster 1\n")
	for _, l := range lines {
		fmt.Fprint(h, l)
	}
	return [16]byte(h.Sum(nil)[:16])
}

// ClusterOfPeers returns the ID, in hex, of the cluster that these metadata servers form.
func ClusterOfPeers(peers []cluster.Peer) string { return hexID(derivedCluster(peers)) }

// ClusterOfDirectory returns the ID, in hex, of the cluster that a server's directory belongs to, or "".
func ClusterOfDirectory(dir string) string {
	var id identity
	_ = atomicfile.ReadJSON("server.claim", filepath.Join(dir, identityName), &id, "") // the server reports a damaged file
	return id.Cluster
}

// samePeers refuses the peers of another cluster: a cluster formed by hand has
// its id from its list of peers. Who names the cluster means it.
func samePeers(c cluster.ServerConfig) error {
	if derivedCluster(c.Peers) == c.Cluster {
		return nil
	}
	return errs.E("server.claim", errs.Mismatch, fmt.Sprintf("%s belongs to cluster %x, which was created with different --peers", c.Data, c.Cluster), nil).
		WithHint(fmt.Sprintf("if metadata servers have been added or removed, add --join; "+
			"otherwise give it the --peers of its own cluster, or an empty --data directory; "+
			"if only addresses have changed, start every metadata server with the new --peers and --cluster %x", c.Cluster))
}

// askCluster learns the cluster's id from its metadata servers.
func askCluster(ctx context.Context, mc *metaclient.Client) ([16]byte, error) {
	m, err := awaitMap(ctx, mc)
	if err != nil {
		return [16]byte{}, err
	}
	return metaclient.Cluster(m.Cluster)
}
