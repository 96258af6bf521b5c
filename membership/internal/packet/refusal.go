package packet

import (
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/clusterparts/clusterparts/internal/platform"
)

// The errors that a Refusal wraps, besides ErrKey.
var (
	ErrOtherCluster = errors.New("membership: the peer has another cluster name")
	ErrEncryption   = errors.New("membership: only one side uses encryption")
	ErrNoIdentity   = errors.New("membership: only one side uses TLS")
)

// Refusal is the reason why a server refuses a stream, worded for the client. Its values are part of the wire format.
// The two sides share no key, so it is not authenticated: it explains a failure, and must decide nothing.
type Refusal uint8

// The refusals.
const (
	notRefused Refusal = iota
	RefusedCluster
	RefusedKey
	RefusedPlaintext
	RefusedCiphertext
	RefusedIdentity
)

var refusals = [...]struct {
	reason DropReason
	err    error
	detail string
}{
	RefusedCluster:    {OtherCluster, ErrOtherCluster, "compare Config.Cluster"},
	RefusedKey:        {BadKey, ErrKey, "the peer is of another cluster, or one side lacks the other's first key"},
	RefusedPlaintext:  {BadKey, ErrEncryption, "the peer requires it, and this member sends plaintext"},
	RefusedCiphertext: {BadKey, ErrEncryption, "this member encrypts, and the peer has no keys"},
	RefusedIdentity:   {NoIdentity, ErrNoIdentity, "set Config.TLS on all members or on none, from one shared secret or CA"},
}

func (r Refusal) Error() string { return refusals[r].err.Error() + ": " + refusals[r].detail }

// Unwrap returns the refusal's sentinel error.
func (r Refusal) Unwrap() error { return refusals[r].err }

// DropReason returns the counter that the refusal belongs to.
func (r Refusal) DropReason() DropReason { return refusals[r].reason }

// refusalPrefix starts with a byte that starts no frame, memberlist message or TLS record.
const refusalPrefix = "\xffrefused"

// Send writes the refusal, and waits briefly for the client to hang up: closing a connection with unread data resets
// it, which can destroy the refusal.
func (r Refusal) Send(c net.Conn) {
	_ = c.SetDeadline(time.Now().Add(time.Second)) // an error shows at the write
	if _, err := c.Write(append([]byte(refusalPrefix), byte(r))); err == nil {
		_, _ = io.Copy(io.Discard, c)
	}
}

// DetectRefusal wraps the client's end of a KindGossip stream. If the server refuses it, the first Read calls refused
// and returns the Refusal.
func DetectRefusal(c net.Conn, refused func(Refusal)) net.Conn {
	return &refusableConn{Conn: c, refused: refused}
}

type refusableConn struct {
	net.Conn
	refused  func(Refusal)
	answered bool
}

func (c *refusableConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.answered {
		return n, err
	}

	if n == 0 && (errors.Is(err, io.EOF) || platform.IsConnReset(err)) {
		return 0, fmt.Errorf("the peer hung up without an answer; its cluster name or encryption may differ: %w", err)
	}

	c.answered = n > 0
	if n == 0 || b[0] != refusalPrefix[0] {
		return n, err
	}

	var notice [len(refusalPrefix) + 1]byte
	if _, err := io.ReadFull(c.Conn, notice[copy(notice[:], b[:n]):]); err != nil {
		return 0, err
	}

	r := Refusal(notice[len(refusalPrefix)])
	if string(notice[:len(refusalPrefix)]) != refusalPrefix || r == notRefused || int(r) >= len(refusals) {
		return 0, ErrRefused
	}

	c.refused(r)
	return 0, r
}
