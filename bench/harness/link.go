package harness

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"agentdrive/bench/internal/benchtext"
)

const (
	linkDevice = "bench"
	// linkMTU is large to keep the relay cheap, as segmentation offload does for a network card.
	linkMTU = 65000
	// A link with a rate is like a home connection.
	homeMTU    = 1500
	homeBuffer = time.Second
)

// linkEnd is a new network namespace whose only way out is the link to another one.
type linkEnd struct {
	address   net.IP
	namespace netns.NsHandle
	probe     *net.UDPConn
}

// newLink joins two new network namespaces, and adds Config.Delay to each round trip.
func (e *environment) newLink() (servers, clients *linkEnd, err error) {
	servers, clients = &linkEnd{address: net.IP{192, 0, 2, 1}}, &linkEnd{address: net.IP{192, 0, 2, 2}}
	for _, end := range []*linkEnd{servers, clients} {
		if err := onOwnThread(func() (err error) { end.namespace, err = netns.New(); return err }); err != nil {
			return nil, nil, fmt.Errorf("create a network namespace: %w", err)
		}
		e.undo = append(e.undo, end.namespace.Close)
	}
	if e.cfg.Delay > 0 || e.cfg.LinkRate > 0 {
		err = e.startRelay(servers, clients)
	} else {
		veth := &netlink.Veth{LinkAttrs: netlink.NewLinkAttrs(), PeerName: linkDevice, PeerNamespace: netlink.NsFd(clients.namespace)}
		veth.Name = linkDevice
		err = servers.do(func() error { return netlink.LinkAdd(veth) })
	}
	if err != nil {
		return nil, nil, fmt.Errorf("create a network device: %w", err)
	}
	for _, end := range []*linkEnd{servers, clients} {
		if err := end.do(func() error { return end.configure(shape{megabits: e.cfg.LinkRate}.mtu()) }); err != nil {
			return nil, nil, fmt.Errorf("configure a network device: %w", err)
		}
		e.undo = append(e.undo, end.probe.Close)
	}
	return servers, clients, nil
}

// onOwnThread lets f change the namespace of its thread.
func onOwnThread(f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		original, err := netns.Get()
		if err != nil {
			done <- err
			return
		}
		defer original.Close()
		err = f()
		// The thread must not end: that would send Pdeathsig to the processes that it has started.
		restoreErr := netns.Set(original)
		if restoreErr == nil {
			runtime.UnlockOSThread()
		}
		done <- errors.Join(err, restoreErr)
	}()
	return <-done
}

// do runs f in the namespace.
func (l *linkEnd) do(f func() error) error {
	return onOwnThread(func() error {
		if err := netns.Set(l.namespace); err != nil {
			return err
		}
		return f()
	})
}

func (l *linkEnd) dial(ctx context.Context, network, address string) (conn net.Conn, err error) {
	err = l.do(func() (err error) {
		conn, err = new(net.Dialer).DialContext(ctx, network, address)
		return err
	})
	return conn, err
}

// enter returns the command that runs another in the namespace.
func (l *linkEnd) enter() []string {
	return []string{"nsenter", fmt.Sprintf("--net=/proc/%d/fd/%d", os.Getpid(), int(l.namespace))}
}

func (l *linkEnd) configure(mtu int) error {
	loopback, loopbackErr := netlink.LinkByName("lo")
	device, err := netlink.LinkByName(linkDevice)
	if err := errors.Join(loopbackErr, err); err != nil {
		return err
	}
	address := &netlink.Addr{IPNet: &net.IPNet{IP: l.address, Mask: net.CIDRMask(30, 32)}}
	err = errors.Join(netlink.LinkSetMTU(device, mtu), netlink.LinkSetTxQLen(device, 10_000),
		netlink.LinkSetUp(loopback), netlink.LinkSetUp(device), netlink.AddrAdd(device, address))
	if err != nil {
		return err
	}
	l.probe, err = net.ListenUDP("udp4", &net.UDPAddr{IP: l.address})
	return err
}

// startRelay joins the ends with TUN devices. Unlike netem, those are part of every kernel on which sandboxes run.
//
// The relay is another process. This one cannot collect garbage while it starts a
// command in a mount, so it would deadlock if that mount waited for it.
func (e *environment) startRelay(ends ...*linkEnd) error {
	cmd := command(context.Background(), e.cfg.Program, HelperCommand, "relay", (e.cfg.Delay / 2).String(), fmt.Sprint(e.cfg.LinkRate))
	cmd.Env = append(cmd.Env, "GOMAXPROCS=8") // its goroutines block in system calls
	for _, end := range ends {
		tun := &netlink.Tuntap{
			LinkAttrs: netlink.LinkAttrs{Name: linkDevice}, Mode: netlink.TUNTAP_MODE_TUN, Flags: netlink.TUNTAP_NO_PI, Queues: 1, NonPersist: true,
		}
		if err := end.do(func() error { return netlink.LinkAdd(tun) }); err != nil {
			return err
		}
		cmd.ExtraFiles, e.undo = append(cmd.ExtraFiles, tun.Fds[0]), append(e.undo, tun.Fds[0].Close)
	}
	return e.startHelper(cmd)
}

// shape describes one direction of a link.
type shape struct {
	delay    time.Duration
	megabits int // a second; 0 is unlimited
}

func (s shape) mtu() int {
	if s.megabits > 0 {
		return homeMTU
	}
	return linkMTU
}

// relay delays each packet from one device to another, until from is closed.
func (s shape) relay(from, to *os.File) {
	type packet struct {
		data []byte
		due  time.Time
	}
	queue := make(chan packet, 64<<20/s.mtu())
	defer close(queue)
	free := make(chan []byte, cap(queue)+2)
	go func() {
		for p := range queue {
			for time.Until(p.due) > 0 { // Go's timers round up to a millisecond
				wait := time.Until(p.due)
				if s.megabits > 0 { // it is cheaper to send several small packets at once
					wait = max(wait, time.Millisecond)
				}
				_ = unix.Nanosleep(new(unix.NsecToTimespec(wait.Nanoseconds())), nil)
			}
			_, _ = to.Write(p.data) // a lost packet
			free <- p.data[:s.mtu()]
		}
	}()
	for sent := time.Now(); ; {
		if len(free) == 0 {
			free <- make([]byte, s.mtu())
		}
		buffer := <-free
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		if time.Until(sent) > homeBuffer {
			continue
		}
		sent = sent.Add(max(time.Since(sent), 0))
		if s.megabits > 0 {
			sent = sent.Add(time.Duration(8*n) * time.Microsecond / time.Duration(s.megabits))
		}
		queue <- packet{buffer[:n], sent.Add(s.delay)}
	}
}

// roundTrip returns the median of 201, in milliseconds.
func roundTrip(near, far *linkEnd) (float64, error) {
	var times []float64
	for range 201 {
		start := time.Now()
		if err := ping(near, far); err != nil {
			return 0, err
		}
		times = append(times, time.Since(start).Seconds()*1000)
	}
	return benchtext.Median(times), nil
}

func ping(near, far *linkEnd) error {
	send := func(from, to *net.UDPConn) error {
		_, err := from.WriteTo([]byte{0}, to.LocalAddr())
		if err := errors.Join(err, to.SetReadDeadline(time.Now().Add(time.Minute))); err != nil {
			return err
		}
		_, err = to.Read([]byte{0})
		return err
	}
	return errors.Join(send(near.probe, far.probe), send(far.probe, near.probe))
}
