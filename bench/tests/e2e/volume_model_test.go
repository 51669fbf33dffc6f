package e2e

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/volumes"
)

var volumeSeeds = flag.Uint64("volume.seeds", 3, "sequences that TestVolumeMatchesReference runs")

const sectorSize = 512

// referenceDevice knows what each sector may hold after a crash: its content at the
// last flush, or any later one. A sector is filled with one byte value.
type referenceDevice [][]byte

func (r referenceDevice) write(first, count int, value byte) {
	for i := first; i < first+count; i++ {
		r[i] = append(r[i], value)
	}
}

func (r referenceDevice) flush() {
	for i, values := range r {
		r[i] = values[len(values)-1:]
	}
}

// check compares sectors. After a crash it adopts what has survived.
func (r referenceDevice) check(first int, data []byte, crashed bool) error {
	for i := first; len(data) > 0; i, data = i+1, data[sectorSize:] {
		allowed := r[i]
		if !crashed {
			allowed = allowed[len(allowed)-1:]
		}
		if !slices.Contains(allowed, data[0]) || bytes.Count(data[:sectorSize], data[:1]) != sectorSize {
			return fmt.Errorf("sector %d begins with %v, want one of %v", i, data[:4], allowed)
		}
		if crashed {
			r[i] = []byte{data[0]}
		}
	}
	return nil
}

// pausableNetwork holds back everything between a client and some servers while it is locked.
type pausableNetwork struct {
	rpc.TCP
	servers []string
	pause   sync.RWMutex
}

type pausableConn struct {
	net.Conn
	pause *sync.RWMutex
}

func (n *pausableNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := n.TCP.Dial(ctx, addr)
	if err != nil || !slices.Contains(n.servers, addr) {
		return conn, err
	}
	return pausableConn{conn, &n.pause}, nil
}

func (c pausableConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.pause.RLock()
	defer c.pause.RUnlock()
	return n, err
}

func (c pausableConn) Write(p []byte) (int, error) {
	c.pause.RLock()
	defer c.pause.RUnlock()
	return c.Conn.Write(p)
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func catalogConfig(t *testing.T, c *cluster.Cluster) volumes.Config {
	key, err := trust.Load(c.Data + "/cluster.key")
	check(t, err)
	return volumes.Config{Servers: []string{c.Server(cluster.Meta, 1).Address}, Network: rpc.TCP{}, Key: key, Log: slog.New(slog.DiscardHandler)}
}

// volumeModel drives one volume and its reference.
type volumeModel struct {
	t         *testing.T
	cfg       volumes.Config
	ref       volumes.Ref
	reference referenceDevice
	admin     *volumes.Catalog // is never cut off
	disk      *volumes.Disk
	network   *pausableNetwork
}

func newVolumeModel(t *testing.T, name string) *volumeModel {
	m := &volumeModel{t: t, ref: volumes.Ref{Workspace: "default", Name: name}}
	m.reference = make(referenceDevice, volumes.MinSize/sectorSize)
	m.reference.write(0, len(m.reference), 0)
	return m
}

func (m *volumeModel) connect(cfg volumes.Config) {
	admin, err := volumes.NewCatalog(cfg)
	check(m.t, err)
	m.t.Cleanup(func() { admin.Close() })
	m.cfg, m.admin = cfg, admin
	_, err = admin.Get(m.t.Context(), m.ref) // finds the leader
	check(m.t, err)
}

// open makes a new holder, with connections of its own.
func (m *volumeModel) open(steal bool) {
	m.network = &pausableNetwork{servers: m.cfg.Servers}
	m.cfg.Network = m.network
	catalog, err := volumes.NewCatalog(m.cfg)
	check(m.t, err)
	m.t.Cleanup(func() { catalog.Close() })
	m.disk, err = catalog.Open(m.t.Context(), m.ref, volumes.OpenOptions{Holder: "model", Steal: steal})
	check(m.t, err)
}

func (m *volumeModel) compare(first, count int, crashed bool) {
	data := bytes.Repeat([]byte{0xee}, count*sectorSize)
	check(m.t, m.disk.Read(m.t.Context(), data, uint64(first*sectorSize)))
	check(m.t, m.reference.check(first, data, crashed))
}

// steal cuts the holder off from the metadata servers, which is all that they see of a crash.
// It goes on flushing through the chunk servers, and tries again when it is back.
func (m *volumeModel) steal() {
	ctx, old, network := m.t.Context(), m.disk, m.network
	func() {
		network.pause.Lock()
		defer network.pause.Unlock()
		check(m.t, m.admin.Release(ctx, m.ref, old.Volume().Status.Holder.Token))
		m.flushWhileCutOff()
		m.open(true)
		m.compare(0, len(m.reference), true)
	}()
	if old.Write(ctx, bytes.Repeat([]byte{0xff}, 64<<10), 0) == nil && old.Flush(ctx) == nil {
		m.t.Fatal("a fenced holder flushed a write")
	}
	if old.Close(ctx) == nil {
		m.t.Fatal("a fenced holder closed without an error")
	}
}

// flushWhileCutOff succeeds only if the holder's log has not been sealed yet.
func (m *volumeModel) flushWhileCutOff() {
	ctx, cancel := context.WithTimeout(m.t.Context(), 100*time.Millisecond)
	defer cancel()
	disk, value, flushed := m.disk, m.reference[0][0]^0xff, make(chan bool, 1)
	m.reference.write(0, 1, value)
	// The calls may wait for a paused connection beyond their context.
	go func() {
		flushed <- disk.Write(ctx, bytes.Repeat([]byte{value}, sectorSize), 0) == nil && disk.Flush(ctx) == nil
	}()
	select {
	case ok := <-flushed:
		if ok {
			m.reference.flush()
		}
	case <-ctx.Done():
	}
}

// stealBusy steals the volume from a holder that flushes through its write log.
func (m *volumeModel) stealBusy(random *rand.Rand) {
	deadline := time.Now().Add(time.Minute)
	for logged := 0; logged < 3; {
		m.write(random, random.IntN(len(m.reference)-8), 8)
		m.flush()
		reports, err := m.admin.Reports(m.t.Context(), new(m.disk.Volume()))
		check(m.t, err)
		if reports[m.disk.Volume().UID].Log.Drive != "" {
			logged++
		} else if time.Now().After(deadline) {
			m.t.Fatal("the holder opens no write log")
		}
	}
	m.steal()
}

func (m *volumeModel) write(random *rand.Rand, first, count int) {
	value := byte(1 + random.IntN(200))
	check(m.t, m.disk.Write(m.t.Context(), bytes.Repeat([]byte{value}, count*sectorSize), uint64(first*sectorSize)))
	m.reference.write(first, count, value)
}

func (m *volumeModel) flush() {
	check(m.t, m.disk.Flush(m.t.Context()))
	m.reference.flush()
}

func (m *volumeModel) step(random *rand.Rand) {
	ctx := m.t.Context()
	first := random.IntN(len(m.reference))
	count := min(1+random.IntN(1<<random.IntN(14)), len(m.reference)-first)
	switch n := random.IntN(100); {
	case n < 50:
		m.write(random, first, count)
	case n < 62:
		check(m.t, m.disk.Discard(ctx, uint64(first*sectorSize), uint64(count*sectorSize)))
		m.reference.write(first, count, 0)
	case n < 80:
		m.flush()
	case n < 96:
		m.compare(first, count, false)
	case n < 98:
		m.steal()
	case n < 99:
		m.stealBusy(random)
	default:
		m.reopen()
	}
}

func (m *volumeModel) close() {
	check(m.t, m.disk.Close(m.t.Context()))
	m.reference.flush()
}

func (m *volumeModel) reopen() {
	m.close()
	m.open(false)
	m.compare(0, len(m.reference), false)
}

func TestVolumeMatchesReference(t *testing.T) {
	cluster.Need(t)
	c := cluster.Start(t, cluster.Options{Bin: binary})
	for seed := range *volumeSeeds {
		name := fmt.Sprint("seed-", seed)
		c.Do("volume", "create", name, "--size", "8MiB")
		t.Run(name, func(t *testing.T) {
			m := newVolumeModel(t, name)
			m.connect(catalogConfig(t, c))
			m.open(false)
			random := rand.New(rand.NewPCG(seed, 0))
			for range 300 {
				m.step(random)
			}
			m.reopen()
			m.close()
		})
	}
}

// Of several hosts that attach at once, with or without stealing, one can write.
func TestVolumeHasOneHolder(t *testing.T) {
	cluster.Need(t)
	c := cluster.Start(t, cluster.Options{Bin: binary})
	c.Do("volume", "create", "v", "--size", "8MiB")
	catalog, err := volumes.NewCatalog(catalogConfig(t, c))
	check(t, err)
	defer catalog.Close()
	ctx := t.Context()
	for _, steal := range []bool{false, true} {
		const hosts = 6
		var opened, done sync.WaitGroup
		var writers atomic.Int32
		opened.Add(hosts)
		for range hosts {
			done.Go(func() {
				disk, err := catalog.Open(ctx, volumes.Ref{Workspace: "default", Name: "v"}, volumes.OpenOptions{Steal: steal})
				opened.Done()
				opened.Wait()
				if err != nil {
					if !steal && !errs.Is(err, errs.Busy) {
						t.Errorf("a second holder gets %v, want busy", err)
					}
					return
				}
				if written := disk.Write(ctx, []byte("x"), 0); disk.Close(ctx) == nil && written == nil {
					writers.Add(1)
				}
			})
		}
		done.Wait()
		if writers.Load() != 1 {
			t.Errorf("steal=%v: %d holders could write", steal, writers.Load())
		}
	}
}
