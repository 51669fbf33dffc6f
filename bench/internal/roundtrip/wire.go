package roundtrip

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"os"
	"syscall"
)

// A request is the number of the open (8 bytes), an offset (8), a length (4), the length of
// the path (4) and the path. A reply has as many bytes as were asked for, then the number that
// the file had (4) and their checksum (4).
const (
	headerSize  = 24
	trailerSize = 8
	maxRead     = 1 << 20
	maxReply    = maxRead + trailerSize
)

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	order      = binary.LittleEndian
)

type request struct {
	open   uint64
	offset int64
	length int
	path   string
}

type connection struct {
	socket *os.File
	buffer []byte
}

// read returns data that is valid until the next call.
func (c connection) read(r request) ([]byte, error) {
	message := order.AppendUint64(order.AppendUint64(c.buffer[:0], r.open), uint64(r.offset))
	message = order.AppendUint32(order.AppendUint32(message, uint32(r.length)), uint32(len(r.path)))
	if _, err := c.socket.Write(append(message, r.path...)); err != nil {
		return nil, err
	}
	if _, err := io.ReadFull(c.socket, c.buffer[:r.length+trailerSize]); err != nil {
		return nil, err
	}
	trailer := c.buffer[r.length:]
	data := c.buffer[:order.Uint32(trailer)]
	if crc32.Checksum(data, castagnoli) != order.Uint32(trailer[4:]) {
		return nil, errors.New("wrong checksum")
	}
	return data, nil
}

func receive(socket *os.File, buffer []byte) (request, error) {
	n, err := io.ReadAtLeast(socket, buffer, headerSize)
	if err != nil {
		return request{}, err
	}
	end := headerSize + order.Uint32(buffer[20:])
	_, err = io.ReadFull(socket, buffer[n:end])
	return request{
		open: order.Uint64(buffer), offset: int64(order.Uint64(buffer[8:])), length: int(order.Uint32(buffer[16:])),
		path: string(buffer[headerSize:end]),
	}, err
}

// serve answers the requests of one connection. It keeps the last file open.
func serve(socket *os.File) error {
	// O_DIRECT needs aligned memory.
	buffer, err := syscall.Mmap(-1, 0, maxReply, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		return err
	}
	fd, open := -1, uint64(0)
	for {
		r, err := receive(socket, buffer)
		if err != nil {
			return err
		}
		if r.open != open {
			_ = syscall.Close(fd)
			if fd, err = syscall.Open(r.path, syscall.O_RDONLY|syscall.O_DIRECT, 0); err != nil {
				return &os.PathError{Op: "open", Path: r.path, Err: err}
			}
			open = r.open
		}
		n, err := syscall.Pread(fd, buffer[:r.length], r.offset)
		if err != nil {
			return &os.PathError{Op: "read", Path: r.path, Err: err}
		}
		reply := order.AppendUint32(order.AppendUint32(buffer[:r.length], uint32(n)), crc32.Checksum(buffer[:n], castagnoli))
		if _, err := socket.Write(reply); err != nil {
			return err
		}
	}
}
