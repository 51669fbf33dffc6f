package harness

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// BenchmarkLatency runs the headline workloads with a delay between clients and servers.
// The reference is the same link without a delay.
func BenchmarkLatency(b *testing.B) {
	ctx, stop := signal.NotifyContext(b.Context(), os.Interrupt)
	defer stop()
	cfg := &Config{
		Targets: []string{"drive3"}, Workloads: []string{"fio", "metadata", "tree", "git", "sqlite", "sharing"},
		Runs: 3, Files: 2000, FileSize: 128 << 20, Duration: time.Second,
	}
	env := newBenchEnvironment(b, cfg)
	r := &runner{cfg: cfg, report: newReport(cfg), sources: &sources{dir: filepath.Join(env.dir, "sources"), cfg: cfg, files: cfg.Files}}
	selected, err := selectWorkloads(cfg, r.report)
	must(b, err)
	var drives, volumes []*target
	for _, rtt := range []time.Duration{0, time.Millisecond} {
		servers, clients := newLinkEnd(b, "192.0.2.1"), newLinkEnd(b, "192.0.2.2")
		startRelay(b, servers, clients, rtt/2)
		r.report.note(fmt.Sprintf("The link of %v has a median round trip of %.2f ms.", rtt, roundTrip(b, clients, servers)))
		var addresses []string
		for port := range 6 {
			addresses = append(addresses, fmt.Sprint(servers.address, ":", 7001+port))
		}
		s, err := env.startSeparate(rtt.String(), addresses, servers.enter, clients.enter)
		must(b, err)
		drive, volume := remoteTargets(b, env, s, rtt.String())
		drives, volumes = append(drives, drive), append(volumes, volume)
	}
	cfg.Targets = []string{"ext4"} // the others have been set up above
	ext4, err := env.setUp(ctx)
	must(b, err)
	ext4[0].peers = nil // sharing is compared with the rate alone
	forVolumes := slices.DeleteFunc(slices.Clone(selected), func(w workload) bool { return w.name != "fio" && w.name != "sqlite" })
	err = cmp.Or(r.compare(ctx, selected, append(drives, ext4...)), r.compare(ctx, forVolumes, append(volumes, ext4...)))
	fmt.Print(r.report.Markdown())
	must(b, err)
}

func remoteTargets(b *testing.B, env *environment, s *separateServers, suffix string) (drive, volume *target) {
	attached := func(kind string, commands func(dir string) (attach, detach []string)) *target {
		t := &target{name: kind + "-" + suffix, dir: filepath.Join(env.dir, kind+suffix), temporary: true, processMark: s.dir}
		attach, detach := commands(t.dir)
		t.remount = func() error { return cmp.Or(s.run(detach...), evictFiles(s.dir), s.run(attach...)) }
		must(b, s.run(attach...))
		b.Cleanup(func() { must(b, s.run(detach...)) })
		return t
	}
	must(b, cmp.Or(s.run("drive", "create", "bench"), s.run("volume", "create", "disk", "--size", "32GiB")))
	drive = attached("drive3", func(dir string) (attach, detach []string) {
		return []string{"mount", "bench", dir}, []string{"umount", dir}
	})
	drive.cluster, drive.peers = s.cluster, []string{drive.dir + "-peer"}
	return drive, attached("volume3", func(dir string) (attach, detach []string) {
		return []string{"volume", "attach", "disk", dir}, []string{"volume", "detach", "disk"}
	})
}

// linkMTU is large to keep the relay cheap, as segmentation offload does for a network card.
const linkMTU = 65000

// linkEnd is a new network namespace whose only way out is a TUN device. Unlike netem,
// that is part of every kernel on which sandboxes run.
type linkEnd struct {
	address net.IP
	device  *os.File
	probe   *net.UDPConn
	enter   []string // runs a command in the namespace
}

func newLinkEnd(b *testing.B, address string) *linkEnd {
	runtime.LockOSThread()
	original, err := netns.Get()
	must(b, err)
	namespace, err := netns.New()
	must(b, err)
	tun := &netlink.Tuntap{LinkAttrs: netlink.LinkAttrs{Name: "delay"}, Mode: netlink.TUNTAP_MODE_TUN, Flags: netlink.TUNTAP_NO_PI, Queues: 1, NonPersist: true}
	loopback, err := netlink.LinkByName("lo")
	must(b, cmp.Or(err, netlink.LinkAdd(tun)))
	end := &linkEnd{address: net.ParseIP(address), device: tun.Fds[0], enter: []string{"nsenter", fmt.Sprintf("--net=/proc/%d/fd/%d", os.Getpid(), int(namespace))}}
	must(b, cmp.Or(netlink.LinkSetMTU(tun, linkMTU), netlink.LinkSetUp(loopback), netlink.LinkSetUp(tun),
		netlink.AddrAdd(tun, &netlink.Addr{IPNet: &net.IPNet{IP: end.address, Mask: net.CIDRMask(30, 32)}})))
	end.probe, err = net.ListenUDP("udp4", &net.UDPAddr{IP: end.address})
	must(b, cmp.Or(err, netns.Set(original), original.Close()))
	runtime.UnlockOSThread()
	b.Cleanup(func() { must(b, cmp.Or(end.probe.Close(), end.device.Close(), namespace.Close())) })
	return end
}

// relayVariable holds the delay with which the test binary relays packets instead of testing.
const relayVariable = "BENCH_RELAY_DELAY"

func TestMain(m *testing.M) {
	if delay, err := time.ParseDuration(os.Getenv(relayVariable)); err == nil {
		near, far := os.NewFile(3, "near"), os.NewFile(4, "far")
		go relay(near, far, delay)
		relay(far, near, delay)
		return
	}
	m.Run()
}

// startRelay uses another process. This one cannot collect garbage while it starts a
// command in a mount, so it would deadlock if that mount waited for it.
func startRelay(b *testing.B, near, far *linkEnd, delay time.Duration) {
	cmd := command(context.Background(), "/proc/self/exe")
	cmd.Env = append(cmd.Env, relayVariable+"="+delay.String(), "GOMAXPROCS=8") // its goroutines block in system calls
	cmd.ExtraFiles, cmd.SysProcAttr.Pdeathsig = []*os.File{near.device, far.device}, unix.SIGKILL
	must(b, cmd.Start())
	b.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() }) // Wait reports the signal
}

// relay delays each packet from one device to another, until from is closed.
func relay(from, to *os.File, delay time.Duration) {
	type packet struct {
		data []byte
		due  time.Time
	}
	queue := make(chan packet, 1024)
	defer close(queue)
	go func() {
		for p := range queue {
			for time.Until(p.due) > 0 { // Go's timers round up to a millisecond
				wait := unix.NsecToTimespec(time.Until(p.due).Nanoseconds())
				_ = unix.Nanosleep(&wait, nil)
			}
			_, _ = to.Write(p.data) // a lost packet
		}
	}()
	for buffer := make([]byte, linkMTU); ; {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		queue <- packet{bytes.Clone(buffer[:n]), time.Now().Add(delay)}
	}
}

// roundTrip returns the median of 201, in milliseconds.
func roundTrip(b *testing.B, near, far *linkEnd) float64 {
	send := func(from, to *net.UDPConn) {
		_, err := from.WriteTo([]byte{0}, to.LocalAddr())
		must(b, cmp.Or(err, to.SetDeadline(time.Now().Add(time.Minute))))
		_, err = to.Read([]byte{0})
		must(b, err)
	}
	var times []float64
	for range 201 {
		start := time.Now()
		send(near.probe, far.probe)
		send(far.probe, near.probe)
		times = append(times, time.Since(start).Seconds()*1000)
	}
	return median(times)
}
