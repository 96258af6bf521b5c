package packet

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// This file keeps from memberlist the messages that no member sends, and that end the process in memberlist v0.6:
//
//   - A compressed message is expanded without limit. On a stream, an empty one causes a panic.
//   - A user message on a stream gets a buffer of whatever length it claims.
//   - A node in a push/pull causes a panic if some of its protocol versions are missing.

const (
	protocolVersions = 6        // lowest, highest and current, of memberlist and of its delegate
	maxNodeListBytes = 40 << 20 // over twice the size of 20,000 members with the longest names and metas
)

var errMalformed = errors.New("membership: malformed gossip")

// HasCompressedMessage reports whether memberlist would find a compressed message in a plaintext packet.
func HasCompressedMessage(p []byte) bool {
	if len(p) >= 5 && p[0] == hasCRCMsg {
		p = p[5:]
	}
	if len(p) == 0 {
		return false
	}
	if p[0] != compoundMsg {
		return p[0] == compressMsg
	}

	for part := range compoundParts(p) {
		if HasCompressedMessage(part) {
			return true
		}
	}

	return false
}

// ScreenStream wraps the plaintext side of a KindGossip stream, which has one message in each direction. The first Read
// checks the incoming message. If no member would send that message, Read calls onMalformed and fails.
func ScreenStream(c net.Conn, onMalformed func()) net.Conn {
	return &screenedConn{Conn: c, onMalformed: onMalformed}
}

type screenedConn struct {
	net.Conn
	onMalformed func()

	checked  bool
	checkErr error
	consumed bytes.Buffer // what the check has read, and memberlist has not
}

func (c *screenedConn) Read(b []byte) (int, error) {
	if !c.checked {
		c.checked = true
		c.checkErr = checkStreamMessage(io.TeeReader(c.Conn, &c.consumed))
		if errors.Is(c.checkErr, errMalformed) {
			c.onMalformed()
		}
	}

	if c.checkErr != nil {
		return 0, c.checkErr
	}
	if c.consumed.Len() > 0 {
		return c.consumed.Read(b)
	}

	return c.Conn.Read(b)
}

func checkStreamMessage(stream io.Reader) error {
	r := bufio.NewReader(io.LimitReader(stream, maxNodeListBytes))
	kind, err := r.ReadByte()
	if err != nil {
		return err // not wrapped, because memberlist compares it with io.EOF
	}

	switch kind {
	case PingMsg, AckMsg, errorMsg:
		return nil
	case pushPullMsg:
		return checkNodeList(r)
	default:
		return fmt.Errorf("%w: a stream has a message of type %d", errMalformed, kind)
	}
}

// pushPullHeader and pushPullNode have all of memberlist's fields, in its order, because the codec also accepts an
// array for a struct. With the same fields and the same codec, the check sees the values that memberlist will see.
type (
	pushPullHeader struct {
		Nodes        int
		UserStateLen int
		Join         bool
	}
	pushPullNode struct {
		Name        string
		Addr        []byte
		Port        uint16
		Meta        []byte
		Incarnation uint32
		State       int
		Vsn         []byte
	}
)

// checkNodeList reads a push/pull up to the user state, whose length memberlist limits itself.
func checkNodeList(r io.Reader) error {
	decoder := codec.NewDecoder(r, &codec.MsgpackHandle{})
	var header pushPullHeader
	if err := decoder.Decode(&header); err != nil {
		return fmt.Errorf("reading the header of a push/pull: %w", err)
	}

	for i := range header.Nodes {
		var node pushPullNode
		if err := decoder.Decode(&node); err != nil {
			return fmt.Errorf("reading node %d of a push/pull: %w", i, err)
		}
		if len(node.Vsn) < protocolVersions {
			return fmt.Errorf("%w: node %d of a push/pull lacks protocol versions", errMalformed, i)
		}
	}

	return nil
}
