package packet

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
)

const (
	magicPlain          = 0xC7
	magicSealed         = 0xC8
	magicIdentityOffset = 2 // added to the magic byte with Config.TLS

	maxFrame     = 64 << 10
	gcmOverhead  = 12 + 16 // nonce and tag
	headerLen    = 3       // before the label
	challengeLen = 16
)

// MaxLabel is the maximum length of a cluster's name.
const MaxLabel = 63

// The kinds of traffic.
const (
	KindGossip  = 0 // memberlist's packets and streams
	KindFetch   = 1 // a request for attributes, which is safe to replay
	KindRequest = 2 // any other request
	KindSecret  = 3 // a request that carries a key while traffic is not encrypted; see ExchangeKeys
)

// DropReason says why traffic or a member was refused.
type DropReason uint8

// The reasons. The last three are detected outside this package.
const (
	NotDropped   DropReason = iota
	OtherCluster            // another cluster's label
	BadKey                  // an unknown key, or only one side encrypts
	NoIdentity              // only one side has Config.TLS
	Malformed               // not in our format
	Conflict
	NotAdmitted
	BadIdentity // an untrusted certificate or an invalid signature
)

// ErrRefused is the error of a stream with a malformed header, or with a frame that fails authentication.
var ErrRefused = errors.New("membership: refused")

// Envelope wraps and unwraps the traffic of one cluster.
type Envelope struct {
	Label string   // the cluster's name, of at most MaxLabel characters
	Keys  *Keyring // nil: plain

	Identity bool // members have identities
}

func (e *Envelope) magicByte() byte {
	m := byte(magicPlain)
	if e.Keys != nil {
		m = magicSealed
	}
	if e.Identity {
		m += magicIdentityOffset
	}
	return m
}

func isMagic(b byte) bool { return b >= magicPlain && b <= magicSealed+magicIdentityOffset }

// Outgoing returns the envelope for one packet or stream that we start. Key operations do not change it.
func (e *Envelope) Outgoing() Envelope {
	out := Envelope{e.Label, e.Keys.snapshotKeys(), e.Identity}
	if !out.Keys.Encrypts() {
		out.Keys = nil
	}
	return out
}

// OutgoingSealed is Outgoing for a stream that must be encrypted even while other traffic is not.
func (e *Envelope) OutgoingSealed() (Envelope, error) {
	out := Envelope{e.Label, e.Keys.snapshotKeys(), e.Identity}
	if !out.Keys.Decrypts() {
		return Envelope{}, ErrKey
	}
	return out, nil
}

// matchHeader returns the envelope for incoming traffic with a valid magic byte, or else the reason to refuse it.
func (e *Envelope) matchHeader(magic byte, label []byte) (Envelope, Refusal) {
	in := Envelope{e.Label, nil, e.Identity}
	hasIdentity, sealed := (magic-magicPlain)&magicIdentityOffset != 0, (magic-magicPlain)&1 != 0
	if sealed {
		in.Keys = e.Keys.snapshotKeys()
	}

	switch {
	case string(label) != e.Label:
		return in, RefusedCluster
	case hasIdentity != e.Identity:
		return in, RefusedIdentity
	case sealed && !in.Keys.Decrypts():
		return in, RefusedCiphertext
	case !sealed && !e.Keys.AcceptsPlaintext():
		return in, RefusedPlaintext
	}

	return in, notRefused
}

// Header returns the first bytes of a packet or stream of the given kind.
func (e *Envelope) Header(kind byte) []byte {
	h := make([]byte, 0, headerLen+len(e.Label))
	h = append(h, e.magicByte(), kind, byte(len(e.Label)))
	return append(h, e.Label...)
}

// Overhead is how many bytes longer a packet gets at most.
func (e *Envelope) Overhead() int {
	n := headerLen + len(e.Label)
	if e.Keys != nil {
		n += gcmOverhead
	}
	return n
}

// SealPacket prepends the header to b, and encrypts b if the keyring says so.
func (e *Envelope) SealPacket(b []byte) []byte {
	out := e.Outgoing()
	h := out.Header(KindGossip)
	if out.Keys == nil {
		return append(h, b...)
	}
	return out.Keys.Seal(append(make([]byte, 0, len(h)+len(b)+gcmOverhead), h...), b, h)
}

// OpenPacket returns a copy of the packet's plaintext payload.
func (e *Envelope) OpenPacket(p []byte) ([]byte, DropReason) {
	if len(p) < headerLen || !isMagic(p[0]) {
		return nil, Malformed
	}

	n := headerLen + int(p[2])
	if len(p) < n {
		return nil, Malformed
	}

	in, refusal := e.matchHeader(p[0], p[headerLen:n])
	if refusal != notRefused {
		return nil, refusal.DropReason()
	}
	if p[1] != KindGossip {
		return nil, Malformed
	}

	b := bytes.Clone(p[n:])
	if in.Keys != nil {
		var ok bool
		b, ok = in.Keys.Open(p[n:], p[:n])
		if !ok {
			return nil, BadKey
		}
	}

	if len(b) == 0 {
		return nil, Malformed
	}

	return b, NotDropped
}

// ReadHeader reads a stream's header, and returns the envelope for the rest of that stream. The caller has set a
// deadline. Errors: a Refusal, ErrRefused, and those of r.
func (e *Envelope) ReadHeader(r io.Reader) (in Envelope, kind byte, err error) {
	h := make([]byte, headerLen)
	if _, err := io.ReadFull(r, h); err != nil {
		return in, 0, err
	}

	if h[0] == 22 && h[1] == 3 { // a TLS handshake record
		return in, 0, RefusedIdentity
	}
	if !isMagic(h[0]) {
		return in, 0, ErrRefused
	}

	label := make([]byte, h[2])
	if _, err := io.ReadFull(r, label); err != nil {
		return in, 0, err
	}

	in, refusal := e.matchHeader(h[0], label)
	if refusal != notRefused {
		return in, 0, refusal
	}
	if h[1] > KindSecret {
		return in, 0, ErrRefused
	}

	return in, h[1], nil
}

// sealedConn encrypts a stream. One read and one write may run concurrently, which is all that memberlist needs.
type sealedConn struct {
	net.Conn
	keys       *Keyring
	header     []byte
	dialer     bool
	in, out    []byte // additional data: header, challenge, direction, frame number; nil until the challenge is read
	onBadFrame func() // called for a frame that fails authentication

	rmu  sync.Mutex
	rest []byte
	wmu  sync.Mutex
}

// SealStream wraps c in encryption if there are keys. dialer says which end this is. refused is called for a frame that
// fails authentication. If the keys can change, e must come from Outgoing or ReadHeader.
func (e *Envelope) SealStream(c net.Conn, kind byte, dialer bool, refused func()) net.Conn {
	if e.Keys == nil {
		return c
	}

	s := &sealedConn{Conn: c, header: e.Header(kind), dialer: dialer, onBadFrame: refused, keys: e.Keys}
	switch {
	case kind != KindRequest:
		s.bindChallenge(nil)
	case !dialer:
		challenge := make([]byte, challengeLen)
		_, _ = rand.Read(challenge) // never fails
		_, _ = c.Write(challenge)   // an error shows at the read
		s.bindChallenge(challenge)
	}

	return s
}

// IsSealed reports whether a result of SealStream is encrypted.
func IsSealed(c net.Conn) bool {
	_, ok := c.(*sealedConn)
	return ok
}

func (c *sealedConn) bindChallenge(challenge []byte) {
	extra := func(dir byte) []byte {
		return append(slices.Concat(c.header, challenge), dir, 0, 0, 0, 0, 0, 0, 0, 0)
	}
	c.in, c.out = extra(1), extra(0)
	if !c.dialer {
		c.in, c.out = c.out, c.in
	}
}

func incrementFrameNumber(extra []byte) {
	n := extra[len(extra)-8:]
	binary.BigEndian.PutUint64(n, binary.BigEndian.Uint64(n)+1)
}

func (c *sealedConn) Write(b []byte) (n int, err error) {
	c.wmu.Lock()
	defer c.wmu.Unlock()

	if c.out == nil { // the client of a request writes before it reads
		challenge := make([]byte, challengeLen)
		if _, err := io.ReadFull(c.Conn, challenge); err != nil {
			return 0, err
		}
		c.bindChallenge(challenge)
	}

	var buf []byte
	for part := b; len(part) > 0; {
		p := part[:min(len(part), maxFrame)]
		part = part[len(p):]
		buf = binary.BigEndian.AppendUint32(buf, uint32(len(p)+gcmOverhead))
		buf = c.keys.Seal(buf, p, c.out)
		incrementFrameNumber(c.out)
	}

	if _, err := c.Conn.Write(buf); err != nil {
		return 0, err
	}

	return len(b), nil
}

func (c *sealedConn) Read(b []byte) (int, error) {
	c.rmu.Lock()
	defer c.rmu.Unlock()

	if len(b) == 0 {
		return 0, nil
	}

	if len(c.rest) == 0 {
		var l [4]byte
		if _, err := io.ReadFull(c.Conn, l[:]); err != nil {
			return 0, err
		}

		n := binary.BigEndian.Uint32(l[:])
		if n <= gcmOverhead || n > maxFrame+gcmOverhead {
			c.onBadFrame()
			return 0, ErrRefused
		}

		sealed := make([]byte, n)
		if _, err := io.ReadFull(c.Conn, sealed); err != nil {
			return 0, err
		}

		plain, ok := c.keys.Open(sealed, c.in)
		if !ok {
			c.onBadFrame()
			return 0, ErrRefused
		}

		incrementFrameNumber(c.in)
		c.rest = plain
	}

	n := copy(b, c.rest)
	c.rest = c.rest[n:]
	return n, nil
}
