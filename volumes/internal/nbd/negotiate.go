package nbd

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

var be = binary.BigEndian

const (
	optionMagic      = 0x49484156454f5054 // "IHAVEOPT"
	optionReplyMagic = 0x3e889045565a9
	maxOption        = 8 << 10 // a name has at most 4096 bytes

	flagFixedNewstyle = 1 << 0
	flagNoZeroes      = 1 << 1

	optExportName = 1
	optAbort      = 2
	optList       = 3
	optInfo       = 6
	optGo         = 7

	optStructuredReplies = 8
	optListContexts      = 9
	optSetContexts       = 10

	repAck         = 1
	repServer      = 2
	repInfo        = 3
	repContext     = 4
	repUnsupported = 1<<31 + 1
	repInvalid     = 1<<31 + 3
	repUnknown     = 1<<31 + 6

	infoExport    = 0
	infoBlockSize = 3

	exportHasFlags    = 1 << 0
	exportReadOnly    = 1 << 1
	exportFlush       = 1 << 2
	exportFUA         = 1 << 3
	exportTrim        = 1 << 5
	exportWriteZeroes = 1 << 6
	exportMultiConn   = 1 << 8
)

type optionHeader struct {
	Magic          uint64
	Option, Length uint32
}

// negotiate returns nil when the client has selected the export.
func (c *connection) negotiate() error {
	if err := c.send(be.AppendUint16([]byte("NBDMAGICIHAVEOPT"), flagFixedNewstyle|flagNoZeroes)); err != nil {
		return err
	}
	var flags uint32
	if err := binary.Read(c.in, be, &flags); err != nil {
		return err
	}
	if flags&^(flagFixedNewstyle|flagNoZeroes) != 0 {
		return fmt.Errorf("unknown client flags %#x", flags)
	}
	for {
		var h optionHeader
		if err := binary.Read(c.in, be, &h); err != nil {
			return err
		}
		if h.Magic != optionMagic || h.Length > maxOption {
			return fmt.Errorf("malformed option %d of %d bytes", h.Option, h.Length)
		}
		data := make([]byte, h.Length)
		if _, err := io.ReadFull(c.in, data); err != nil {
			return err
		}
		if selected, err := c.answerOption(h.Option, data, flags); selected || err != nil {
			return err
		}
	}
}

func (c *connection) answerOption(option uint32, data []byte, clientFlags uint32) (selected bool, err error) {
	reply := func(kind uint32, body []byte) []byte { return optionReply(option, kind, body) }
	switch option {
	case optExportName:
		if !c.hasName(data) {
			return false, fmt.Errorf("unknown export %.60q", data)
		}
		if clientFlags&flagNoZeroes != 0 {
			return true, c.send(c.describe(nil))
		}
		return true, c.send(c.describe(nil), make([]byte, 124))
	case optAbort:
		return false, errors.Join(io.EOF, c.send(reply(repAck, nil)))
	case optList:
		return false, c.send(reply(repServer, append(be.AppendUint32(nil, uint32(len(c.Name))), c.Name...)), reply(repAck, nil))
	case optStructuredReplies:
		if len(data) > 0 {
			return false, c.send(reply(repInvalid, nil))
		}
		c.structured = true
		return false, c.send(reply(repAck, nil))
	case optListContexts, optSetContexts:
		return false, c.send(c.answerContexts(option, data))
	case optInfo, optGo:
		// The name with its length, then a count of requests that we need not read.
		name, rest, ok := cutString(data)
		if !ok || len(rest) < 2 {
			return false, c.send(reply(repInvalid, nil))
		}
		if !c.hasName(name) {
			return false, c.send(c.unknownExport(option))
		}
		sizes := be.AppendUint16(nil, infoBlockSize)
		for _, size := range []uint32{1, 4096, maxPayload} { // minimum, preferred, maximum
			sizes = be.AppendUint32(sizes, size)
		}
		return option == optGo, c.send(reply(repInfo, c.describe(be.AppendUint16(nil, infoExport))), reply(repInfo, sizes), reply(repAck, nil))
	}
	return false, c.send(reply(repUnsupported, nil))
}

func optionReply(option, kind uint32, body []byte) []byte {
	b := be.AppendUint32(be.AppendUint32(be.AppendUint64(nil, optionReplyMagic), option), kind)
	return append(be.AppendUint32(b, uint32(len(body))), body...)
}

// cutString splits off a string that follows its length.
func cutString(data []byte) (text, rest []byte, ok bool) {
	if len(data) < 4 || be.Uint32(data) > uint32(len(data)-4) {
		return nil, nil, false
	}
	end := 4 + be.Uint32(data)
	return data[4:end], data[end:], true
}

func (e *Export) unknownExport(option uint32) []byte {
	return optionReply(option, repUnknown, []byte("this socket exports only "+e.Name))
}

func (e *Export) hasName(name []byte) bool { return len(name) == 0 || string(name) == e.Name }

// describe appends the export's size and flags.
func (e *Export) describe(b []byte) []byte {
	flags := uint16(exportHasFlags | exportFlush | exportMultiConn)
	if e.ReadOnly {
		flags |= exportReadOnly
	} else {
		flags |= exportFUA | exportTrim | exportWriteZeroes
	}
	return be.AppendUint16(be.AppendUint64(b, e.Device.Size()), flags)
}
