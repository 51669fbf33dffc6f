package ctl

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http/httputil"
	"time"
)

const streamBuffer = 256 << 10

// Stream has the bytes that travel between a request and its reply, in HTTP's chunked coding.
type Stream struct {
	io.Reader
	io.Writer
}

type streamKey struct{}

// StreamOf takes the context of a Handler. It returns false unless the client uses ExchangeStream.
func StreamOf(ctx context.Context) (Stream, bool) {
	s, ok := ctx.Value(streamKey{}).(Stream)
	return s, ok
}

func (s *Server) answerStream(ctx context.Context, req request, in *bufio.Reader, conn net.Conn) reply {
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	chunks := httputil.NewChunkedWriter(conn)
	out := bufio.NewWriterSize(chunks, streamBuffer)
	rep := s.answer(context.WithValue(ctx, streamKey{}, Stream{httputil.NewChunkedReader(in), out}), req)
	if out.Flush() != nil || chunks.Close() != nil {
		conn.Close() // so that no reply follows a part of the bytes
	}
	return rep
}

// awaitHangUp reads what the handler has left. Closing before that could reset the connection, and lose the reply.
func awaitHangUp(conn net.Conn) {
	_ = conn.SetReadDeadline(time.Now().Add(writeTimeout))
	_, _ = io.Copy(io.Discard, conn)
}

// ExchangeStream is Exchange without a result. The handler reads s.Reader, and writes to s.Writer. Either may be nil.
func ExchangeStream(ctx context.Context, conn net.Conn, path, op string, args any, s Stream) error {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	line, err := request{Op: op, Stream: true}.line(args)
	if err != nil {
		return err
	}
	local := &localEnd{Stream: s, conn: conn}
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		chunks := httputil.NewChunkedWriter(conn)
		_, err := conn.Write(line)
		if err == nil {
			_, err = io.CopyBuffer(chunks, local, make([]byte, streamBuffer))
		}
		if err == nil {
			_ = chunks.Close() // the reply shows a failure
		}
	}()
	in := bufio.NewReader(conn)
	first, err := in.Peek(1)
	if err == nil && first[0] != '{' { // a server without streams replies at once
		_, err = io.Copy(local, httputil.NewChunkedReader(in))
	}
	var answer []byte
	if err == nil {
		answer, err = bufio.NewReader(io.LimitReader(in, maxLine)).ReadBytes('\n')
	}
	conn.Close()
	<-sent
	if err := errors.Join(local.readErr, local.writeErr); err != nil {
		return err
	}
	return decodeReply(ctx, answer, err, path, op, nil)
}

// localEnd keeps the failures of the caller's stream, which explain those of the connection.
type localEnd struct {
	Stream
	conn              net.Conn
	readErr, writeErr error
}

func (l *localEnd) Read(p []byte) (int, error) {
	if l.Reader == nil {
		return 0, io.EOF
	}
	n, err := l.Reader.Read(p)
	if err != nil && err != io.EOF {
		l.readErr = err
		l.conn.Close()
	}
	return n, err
}

func (l *localEnd) Write(p []byte) (n int, _ error) {
	if l.Writer == nil {
		return len(p), nil
	}
	n, l.writeErr = l.Writer.Write(p)
	return n, l.writeErr
}
