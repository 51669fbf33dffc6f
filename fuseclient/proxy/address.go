package proxy

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/mdlayher/vsock"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
)

// vsockFields parses the n numbers after "vsock:". It returns nil for other addresses.
func vsockFields(addr string, n int, form string) ([]uint32, error) {
	rest, ok := strings.CutPrefix(strings.ToLower(addr), "vsock:")
	if !ok {
		if _, _, err := rpc.SplitAddr(addr); err != nil {
			return nil, errs.E("", errs.Usage, "", err).WithHint("use HOST:PORT, unix:/PATH or " + form)
		}
		return nil, nil
	}
	var numbers []uint32
	for field := range strings.SplitSeq(strings.TrimPrefix(rest, "//"), ":") {
		number, err := strconv.ParseUint(field, 10, 32)
		if err != nil {
			numbers = nil
			break
		}
		numbers = append(numbers, uint32(number))
	}
	if len(numbers) != n {
		return nil, errs.E("", errs.Usage, fmt.Sprintf("%q is not of the form %s", addr, form), nil)
	}
	return numbers, nil
}

// Listen binds HOST:PORT, unix:/PATH or vsock:PORT.
func Listen(addr string) (net.Listener, error) {
	fields, err := vsockFields(addr, 1, "vsock:PORT")
	if err != nil {
		return nil, err
	} else if fields == nil {
		return rpc.TCP{UnixMode: 0o660}.Listen(addr)
	}
	const anyCID = 1<<32 - 1
	l, err := vsock.ListenContextID(anyCID, fields[0], nil)
	if err != nil {
		return nil, errs.E("proxy", errs.Unavailable, "cannot listen on "+addr, err).
			WithHint("the port must be free, and the host needs the kernel module vhost_vsock; Firecracker and Cloud Hypervisor use unix:PATH_PORT instead")
	}
	return l, nil
}

// dialer returns a function that connects to HOST:PORT, unix:/PATH or vsock:CID:PORT.
func dialer(addr string) (func(context.Context) (net.Conn, error), error) {
	fields, err := vsockFields(addr, 2, "vsock:CID:PORT (the host's CID is 2)")
	if err != nil {
		return nil, err
	} else if fields == nil {
		return func(ctx context.Context) (net.Conn, error) { return rpc.TCP{}.Dial(ctx, addr) }, nil
	}
	return func(context.Context) (net.Conn, error) {
		conn, err := vsock.Dial(fields[0], fields[1], nil) // the kernel gives up after 2 s
		if err != nil {
			return nil, errs.E("proxy", errs.Unavailable, "cannot connect to "+addr, err)
		}
		return conn, nil
	}, nil
}
