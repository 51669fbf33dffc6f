// Package floor moves the data of one file through FUSE to and from three servers, with the
// least processor time that we know how to reach. It is the reference for large files.
//
// Each page has a CRC32C from the writer to the reader, and fsync waits for every server's disk.
// There is no metadata, authorization or failover, and all I/O must be in whole pages.
// Mount and Serve each need a process of their own, which must exit when they return.
package floor

import (
	"bufio"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"net"
	"path/filepath"

	"agentdrive/bench/internal/aio"
)

const (
	page    = aio.PageSize
	piece   = 1 << 20 // the largest request of the kernel
	block   = 4 << 20 // the largest put
	sumSize = 4
)

// The kinds of calls.
const (
	put     = iota // checksums and data follow; the reply is one byte
	get            // the reply is checksums and data
	getPage        // has a connection of its own; the reply is the tag, a checksum and a page
)

type call struct {
	kind   byte
	length int
	offset int64
	tag    uint64
}

const callSize, pageReplySize = 21, 8 + sumSize + page

var (
	le         = binary.LittleEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	zeroSum    = crc32.Checksum(make([]byte, page), castagnoli)
)

func (c call) appendTo(b []byte) []byte {
	b = le.AppendUint32(append(b, c.kind), uint32(c.length))
	return le.AppendUint64(le.AppendUint64(b, uint64(c.offset)), c.tag)
}

func readCall(in *bufio.Reader) (call, error) {
	b, err := in.Peek(callSize)
	if err != nil {
		return call{}, err
	}
	c := call{b[0], int(le.Uint32(b[1:])), int64(le.Uint64(b[5:])), le.Uint64(b[13:])}
	_, err = in.Discard(callSize)
	return c, err
}

// checksum covers the first page of data. It is 0 for a page that was never written.
func checksum(data []byte) uint32 { return crc32.Checksum(data[:page], castagnoli) ^ zeroSum }

func verify(sums, data []byte) error {
	for i := range len(data) / page {
		if checksum(data[i*page:]) != le.Uint32(sums[i*sumSize:]) {
			return errors.New("a page has the wrong checksum")
		}
	}
	return nil
}

// receive reads checksums and then data, and verifies the data.
func receive(in io.Reader, sums, data []byte) error {
	if _, err := io.ReadFull(in, sums[:len(data)/page*sumSize]); err != nil {
		return err
	}
	if _, err := io.ReadFull(in, data); err != nil {
		return err
	}
	return verify(sums, data)
}

// bufferedConn lets TLS read and write many records with one system call.
type bufferedConn struct {
	net.Conn
	in  io.Reader
	out io.Writer
}

func (c *bufferedConn) Read(p []byte) (int, error)  { return c.in.Read(p) }
func (c *bufferedConn) Write(p []byte) (int, error) { return c.out.Write(p) }

// link is a Unix socket, or TLS over TCP.
type link struct {
	net.Conn
	records *bufio.Writer // nil without TLS
}

func networkOf(address string) string {
	if filepath.IsAbs(address) {
		return "unix"
	}
	return "tcp"
}

func newLink(conn net.Conn, side func(net.Conn, *tls.Config) *tls.Conn, config *tls.Config) (*link, error) {
	if local, ok := conn.(*net.UnixConn); ok {
		return &link{Conn: conn}, local.SetWriteBuffer(piece)
	}
	const bufferSize = 256 << 10
	buffered := &bufferedConn{conn, bufio.NewReaderSize(conn, bufferSize), conn}
	secured := side(buffered, config)
	if err := secured.Handshake(); err != nil {
		return nil, err
	}
	l := &link{secured, bufio.NewWriterSize(conn, bufferSize)}
	buffered.out = l.records
	return l, nil
}

func dial(address string) (*link, error) {
	conn, err := net.Dial(networkOf(address), address)
	if err != nil {
		return nil, err
	}
	// Only the cost of encryption matters: the data is generated, and the network is private.
	return newLink(conn, tls.Client, &tls.Config{InsecureSkipVerify: true})
}

func (l *link) send(parts ...[]byte) error {
	if _, err := (*net.Buffers)(&parts).WriteTo(l.Conn); err != nil || l.records == nil {
		return err
	}
	return l.records.Flush()
}

func selfSigned() (*tls.Config, error) {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{certificate}, PrivateKey: private}}}, err
}
