// Package members remembers a cluster's metadata servers in a data directory. So a server, mount
// or command still finds its cluster when all the addresses in its configuration have been retired.
package members

import (
	"context"
	"crypto/ed25519"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"agentdrive/internal/atomicfile"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/incarnation"
	"agentdrive/internal/obs"
	"agentdrive/internal/retry"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

const (
	dirName    = "members"
	askTimeout = 2 * time.Second
	askPause   = 200 * time.Millisecond
)

// Memory finds the cluster that a list of addresses leads to, or once did.
type Memory struct {
	Data       string   // the data directory
	Configured []string // addresses from flags or variables

	// Key or Server identifies the cluster, as in metaclient.Config.
	Key    *trust.Key
	Server ed25519.PublicKey
}

// record is a file in the directory "members". There is one for each cluster, because
// mounts of several clusters can share a data directory.
type record struct {
	Cluster     string         `json:"cluster"`
	Incarnation incarnation.ID `json:"incarnation,omitzero"`
	Servers     []string       `json:"servers"`
	// Known has every address that has led to the cluster.
	Known []string `json:"known"`
	// Saved decides between clusters that have had the same address.
	Saved time.Time `json:"saved"`
}

func (r record) describes(m *meta.MapReply) bool {
	return m.Cluster == r.Cluster && !r.Incarnation.Conflicts(m.Formation)
}

func (m Memory) file(cluster string) string { return filepath.Join(m.Data, dirName, cluster+".json") }

// load returns the zero record for a missing or damaged file, which Save then replaces.
func load(file string) record {
	var r record
	if atomicfile.ReadJSON("members", file, &r, "") != nil {
		return record{}
	}
	return r
}

// Clusters returns the IDs of the clusters that a data directory remembers.
func Clusters(data string) (ids []string) {
	entries, _ := os.ReadDir(filepath.Join(data, dirName)) // it may not exist yet
	for _, entry := range entries {
		if id, ok := strings.CutSuffix(entry.Name(), ".json"); ok {
			ids = append(ids, id)
		}
	}
	return ids
}

// recall returns the newest record that knows one of the configured addresses, or the zero record.
func (m Memory) recall() (newest record) {
	for _, cluster := range Clusters(m.Data) {
		r := load(m.file(cluster))
		knows := func(address string) bool { return slices.Contains(r.Known, address) }
		if slices.ContainsFunc(m.Configured, knows) && r.Saved.After(newest.Saved) {
			newest = r
		}
	}
	return newest
}

// Addresses returns those of a map's metadata servers, sorted.
func Addresses(view *meta.MapReply) (list []string) {
	for _, s := range view.MetaServers {
		list = append(list, s.Address)
	}
	return sorted(list)
}

func sorted(lists ...[]string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(lists...))))
}

// Save records the members in a map. It writes only if something has changed.
func (m Memory) Save(view *meta.MapReply) error {
	if _, err := metaclient.Cluster(view.Cluster); err != nil { // it names the file
		return err
	} else if view.Unconfirmed { // these may be the right servers without their disks
		return nil
	}
	file, servers := m.file(view.Cluster), Addresses(view)
	old := load(file)
	r := record{view.Cluster, view.Formation, servers, sorted(old.Known, m.Configured, servers), time.Now()}
	if r.Incarnation == old.Incarnation && slices.Equal(r.Servers, old.Servers) && slices.Equal(r.Known, old.Known) && m.recall().Cluster == r.Cluster {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return errs.E("members", errs.IO, "", err)
	}
	return atomicfile.WriteJSON(file, r)
}

// Find returns the addresses to use. It tries a remembered address only if no configured one answers, and accepts
// it only if the remembered cluster answers there. If nothing answers, it returns the configured addresses and false.
func (m Memory) Find(ctx context.Context) (servers []string, found bool) {
	r := m.recall()
	if len(r.Servers) == 0 || slices.Equal(r.Servers, sorted(m.Configured)) {
		return m.Configured, true
	}
	configured := m.ask(ctx, m.Configured, r)
	if configured.servers != nil {
		return configured.servers, true
	} else if configured.otherClusters > 0 { // the operator has put another cluster there
		return m.Configured, true
	}
	remembered := m.ask(ctx, r.Servers, r)
	if remembered.servers != nil {
		return remembered.servers, true
	}
	return m.Configured, remembered.otherKeys == len(r.Servers) // the caller then reports the wrong key
}

// AllRetired reports whether the cluster is remembered, and none of the configured addresses is a member any more.
func (m Memory) AllRetired() bool {
	r := m.recall()
	return len(r.Servers) > 0 && !slices.ContainsFunc(m.Configured, func(address string) bool { return slices.Contains(r.Servers, address) })
}

// Await repeats Find until a server answers or ctx ends.
func (m Memory) Await(ctx context.Context, log *slog.Logger) []string {
	servers, found := m.Find(ctx)
	if !found {
		defer obs.Waiting(log.With("servers", m.Configured, "remembered", m.recall().Servers), "the metadata servers")()
	}
	for !found && retry.Sleep(ctx, askPause) == nil {
		servers, found = m.Find(ctx)
	}
	return servers
}

// outcome is what some addresses have answered.
type outcome struct {
	// servers has the first address at which the recorded cluster answered, and then its other members.
	servers []string
	// These count the answers of other clusters, with our key and with another.
	otherClusters, otherKeys int
}

func (m Memory) ask(ctx context.Context, addresses []string, r record) (o outcome) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	type answer struct {
		address string
		view    *meta.MapReply
		err     error
	}
	answers := make(chan answer, len(addresses))
	for _, address := range addresses {
		go func() {
			a := answer{address: address}
			a.view, a.err = m.mapAt(ctx, address)
			answers <- a
		}()
	}
	for range addresses {
		switch a := <-answers; {
		case a.err == nil && r.describes(a.view):
			others := slices.DeleteFunc(Addresses(a.view), func(address string) bool { return address == a.address })
			return outcome{servers: append([]string{a.address}, others...)}
		case a.err == nil:
			o.otherClusters++
		case errs.Is(a.err, errs.Mismatch):
			o.otherKeys++
		}
	}
	return o
}

func (m Memory) mapAt(ctx context.Context, address string) (*meta.MapReply, error) {
	mc, err := m.connect([]string{address})
	if err != nil {
		return nil, err
	}
	defer mc.Close()
	return mc.Map(ctx)
}

func (m Memory) connect(servers []string) (*metaclient.Client, error) {
	return metaclient.New(metaclient.Config{Servers: servers, Network: rpc.TCP{}, Key: m.Key, Server: m.Server})
}

// Follow passes the cluster's map to save at once, and then periodically until ctx ends. Hundreds of mounts can
// share a data directory, so after the first map only the process that holds the record's lock keeps asking.
func (m Memory) Follow(ctx context.Context, save func(*meta.MapReply)) {
	var cluster string
	m.poll(ctx, func(view *meta.MapReply) bool {
		save(view)
		cluster = view.Cluster
		return view.Unconfirmed
	})
	for retry.Sleep(ctx, metaclient.MapInterval) == nil {
		lock, err := m.lock(cluster)
		if errs.Is(err, errs.Locked) {
			continue
		} else if err == nil { // otherwise nothing has been saved yet
			defer lock.Close()
		}
		m.poll(ctx, func(view *meta.MapReply) bool { save(view); return true })
	}
}

func (m Memory) lock(cluster string) (*lockfile.Lock, error) {
	if !slices.Contains(Clusters(m.Data), cluster) {
		return nil, errs.E("members", errs.NotExist, "the cluster has no record", nil)
	}
	return lockfile.Try(filepath.Join(m.Data, dirName, cluster+".lock"))
}

// poll passes each map to more, until that returns false or ctx ends.
func (m Memory) poll(ctx context.Context, more func(*meta.MapReply) bool) {
	mc, err := m.connect(m.Await(ctx, slog.New(slog.DiscardHandler)))
	if err != nil {
		return // there are no addresses
	}
	defer mc.Close()
	for ctx.Err() == nil {
		asking, cancel := context.WithTimeout(ctx, metaclient.MapInterval)
		view, err := mc.Map(asking)
		cancel()
		if err == nil && !more(view) {
			return
		}
		_ = retry.Sleep(ctx, metaclient.MapInterval) // the loop checks ctx
	}
}
