package rpc

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// The dialer sends a hello and receives a reply. After that the connection carries Raft's protocol, calls or a session.
//
//	byte purpose | magic | uint16 lowest, uint16 highest version | uint16 length | body
//	byte code | uint16 version | uint16 length | body
//
// The hello's body has the cluster's name and ID, the sender's ID and address, and the ID that it expects to reach. The
// reply's body has the same fields, or an error text if the code is not helloOK. If only one side uses TLS, the refusal
// is sent in plain text, so that both sides can report the cause. A client has at most the cluster's name.
const (
	purposeRaft   = 'R'
	purposeCall   = 'C'
	purposeClient = 'S'
	purposeTell   = 'T' // the connection ends after the hellos; see Endpoint.Tell

	magic      = "cpraft\r\n"
	versionMin = 1
	versionMax = 1

	helloOK        = 0
	helloVersion   = 1
	helloCluster   = 2
	helloWrongNode = 3 // the dialer expected another node
	helloCert      = 4 // the certificate belongs to another node
	helloDenied    = 5 // the dialer may not open such connections
	helloBusy      = 6 // the receiver has too many clients for now

	helloTimeout = 5 * time.Second
	maxHello     = 4096
)

var (
	// ErrVersion means that a peer has no protocol version in common with this node.
	ErrVersion = errors.New("raftstore: unknown version")
	// ErrCluster means that a peer belongs to another cluster.
	ErrCluster = errors.New("raftstore: another cluster")
)

// RefusedError means that a peer refused a connection or a request.
type RefusedError struct {
	code   byte
	Reason string
}

func (r *RefusedError) Error() string { return "raftstore: refused: " + r.Reason }

// Is matches ErrVersion, ErrCluster, ErrCertificate or ErrDenied, depending on the reason.
func (r *RefusedError) Is(target error) bool {
	switch r.code {
	case helloVersion:
		return target == ErrVersion
	case helloCluster:
		return target == ErrCluster
	case helloCert:
		return target == ErrCertificate
	case helloDenied:
		return target == ErrDenied
	}

	return false
}

// hello is the body of a hello and of its reply.
type hello struct {
	clusterName string
	cluster     datadir.ClusterID
	id          datadir.NodeID // the sender
	addr        string         // the sender's advertised address
	to          datadir.NodeID // the expected receiver; "" for any node
}

func (h *hello) encodeBody() []byte {
	b := append(codec.AppendString(nil, h.clusterName), h.cluster[:]...)
	b = codec.AppendString(codec.AppendString(b, string(h.id)), h.addr)
	return codec.AppendString(b, string(h.to))
}

func decodeHello(b []byte, isFromNode bool) (hello, error) {
	d := &codec.Decoder{B: b}
	h := hello{clusterName: d.Text()}
	copy(h.cluster[:], d.Bytes(16))
	h.id, h.addr, h.to = datadir.NodeID(d.Text()), d.Text(), datadir.NodeID(d.Text())
	if d.Err == nil && isFromNode && !h.id.Valid() {
		d.Fail()
	}
	return h, d.End()
}

func (e *Endpoint) localHello(to datadir.NodeID) hello {
	i := e.cfg.Identity()
	return hello{clusterName: e.cfg.Cluster, cluster: i.Cluster, id: i.ID, addr: e.cfg.Advertise, to: to}
}

func (e *Endpoint) sendHello(ctx context.Context, c *conn, purpose byte, to datadir.NodeID) (hello, error) {
	peer, err := exchangeHellos(ctx, c, purpose, e.localHello(to), e.cfg.TLS)
	if err != nil {
		return peer, err
	}

	if why := e.checkNode(c, peer.id); why != "" {
		return peer, fmt.Errorf("%w: %s", ErrDenied, why)
	}

	return peer, nil
}

// checkNode returns why the peer, whose name is verified, may not be a node, or "" if it may.
func (e *Endpoint) checkNode(c *conn, id datadir.NodeID) string {
	if e.cfg.CheckNode == nil {
		return ""
	}
	return e.cfg.CheckNode(id.Name(), c.certificateNames())
}

// exchangeHellos is the dialer's side. It returns the hello of the node that it has reached.
func exchangeHellos(ctx context.Context, c *conn, purpose byte, me hello, cfg *tls.Config) (peer hello, err error) {
	if err := c.handshakeTLS(ctx, cfg); err != nil {
		return peer, err
	}

	body := me.encodeBody()
	b := append([]byte{purpose}, magic...)
	b = binary.LittleEndian.AppendUint16(b, versionMin)
	b = binary.LittleEndian.AppendUint16(b, versionMax)

	b = binary.LittleEndian.AppendUint16(b, uint16(len(body)))
	if _, err := c.Write(append(b, body...)); err != nil {
		return peer, fmt.Errorf("sending the greeting: %w", err)
	}

	var head [5]byte
	if _, err := io.ReadFull(c, head[:]); err != nil {
		return peer, certs.Opinion(cfg, ErrCertificate, err)
	}

	n := binary.LittleEndian.Uint16(head[3:])
	if n > maxHello {
		return peer, codec.ErrMalformed
	}

	body = make([]byte, n)
	if _, err := io.ReadFull(c, body); err != nil {
		return peer, fmt.Errorf("reading the reply to the greeting: %w", err)
	}

	if head[0] != helloOK {
		return peer, &RefusedError{head[0], string(body)}
	}

	peer, err = decodeHello(body, true)
	if err != nil {
		return peer, err
	}
	if me.to != "" && peer.id != me.to {
		return peer, fmt.Errorf("rpc: %s answers where %s was expected", peer.id, me.to)
	}

	return peer, c.verifyPeerName(cfg, peer.id)
}

// receiveHello is the accepting side of the handshake: it secures c, reads the caller's greeting, and answers it.
func (e *Endpoint) receiveHello(c *conn) (purpose byte, peer hello, err error) {
	if err := e.acceptTLS(c); err != nil {
		return 0, peer, err
	}

	frame, err := e.readHelloFrame(c)
	if err != nil {
		return 0, peer, err
	}

	reply := func(code byte, text string) error {
		_, err := c.Write(encodeHelloReply(code, min(frame.versionMax, versionMax), text))
		return err
	}
	refuse := func(r *RefusedError) (byte, hello, error) {
		_ = reply(r.code, r.Reason)
		return 0, peer, r
	}

	// The version comes first, because the body of another version may not decode.
	if frame.versionMax < versionMin || frame.versionMin > versionMax {
		return refuse(refusalf(helloVersion, "the caller supports versions %d to %d, the receiver %d to %d",
			frame.versionMin, frame.versionMax, versionMin, versionMax))
	}

	peer, err = decodeHello(frame.body, frame.purpose != purposeClient)
	if err != nil {
		return 0, peer, err
	}

	me := e.localHello(peer.id)
	if frame.purpose == purposeClient {
		peer.id = ""
	}

	r := e.checkCaller(c, frame.purpose, peer, me)
	if peer.id != "" && (r == nil || r.code == helloCluster || r.code == helloWrongNode) {
		e.reportCaller(peer, me)
	}
	if r != nil {
		if r.code == helloCluster {
			e.recordTwin(peer, me)
		}
		return refuse(r)
	}

	return frame.purpose, peer, reply(helloOK, string(me.encodeBody()))
}

// acceptTLS completes the TLS handshake, if c uses TLS. A caller that greets without TLS is told why it fails.
func (e *Endpoint) acceptTLS(c *conn) error {
	ctx, cancel := context.WithTimeout(e.ctx, helloTimeout)
	err := c.handshakeTLS(ctx, e.cfg.TLS)
	cancel()
	e.reportUntrustedCaller(c, err)

	var plain tls.RecordHeaderError
	if errors.As(err, &plain) && plain.Conn != nil && string(plain.RecordHeader[1:]) == magic[:4] {
		reason := e.cfg.Identity().ID.Name() + " speaks TLS, which the caller does not"
		if certs.HasSecret(e.cfg.TLS) {
			reason += "; the caller needs the shared secret"
		} else {
			reason += "; the caller needs a certificate, or a token if the cluster issues them"
		}
		_, _ = plain.Conn.Write(encodeHelloReply(helloCert, versionMax, reason))
	}

	return err
}

// helloFrame is a greeting whose body is not decoded yet.
type helloFrame struct {
	purpose                byte
	versionMin, versionMax uint16 // the protocol versions that the caller supports
	body                   []byte
}

func (e *Endpoint) readHelloFrame(c *conn) (helloFrame, error) {
	var head [1 + len(magic) + 6]byte
	if _, err := io.ReadFull(c, head[:]); err != nil {
		return helloFrame{}, fmt.Errorf("reading the greeting: %w", err)
	}

	if _, secured := c.Conn.(*tls.Conn); !secured && head[0] == 22 && head[1] == 3 { // a TLS record with a handshake
		_, _ = io.CopyN(io.Discard, c, int64(min(binary.BigEndian.Uint16(head[3:]), maxHello))-int64(len(head)-5))
		_, _ = c.Write(encodeHelloReply(helloCert, versionMax, "")) // the TLS client sees that this is not TLS
		return helloFrame{}, fmt.Errorf(
			"%w: the other side speaks TLS, and this node has no shared secret or certificate",
			ErrCertificate)
	}

	purpose := head[0]
	isServed := purpose == purposeRaft || purpose == purposeCall || purpose == purposeTell ||
		purpose == purposeClient && e.cfg.AdmitClient != nil
	if string(head[1:1+len(magic)]) != magic || !isServed {
		return helloFrame{}, errors.New("rpc: not a raftstore connection") // other protocols get no reply
	}

	rest := head[1+len(magic):]
	size := binary.LittleEndian.Uint16(rest[4:])
	if size > maxHello {
		return helloFrame{}, codec.ErrMalformed
	}

	frame := helloFrame{
		purpose:    purpose,
		versionMin: binary.LittleEndian.Uint16(rest),
		versionMax: binary.LittleEndian.Uint16(rest[2:]),
		body:       make([]byte, size),
	}
	if _, err := io.ReadFull(c, frame.body); err != nil {
		return helloFrame{}, fmt.Errorf("reading the greeting: %w", err)
	}

	return frame, nil
}

// checkCaller returns why the caller may not use c for its purpose, or nil if it may.
func (e *Endpoint) checkCaller(c *conn, purpose byte, peer, me hello) *RefusedError {
	if err := c.verifyPeerName(e.cfg.TLS, peer.id); err != nil {
		return refusalf(helloCert, "%v", err)
	}

	switch {
	case purpose == purposeClient && peer.clusterName != "" && peer.clusterName != me.clusterName:
		return refusalf(helloCluster, "the client asks for cluster %q, and %s belongs to %q",
			peer.clusterName, me.id.Name(), me.clusterName)
	case c.isGuest && purpose != purposeClient:
		return refusalf(helloDenied, "a guest may only be a client")
	case c.isGuest:
		return e.checkClientLimit()
	case purpose == purposeClient:
		if err := e.cfg.AdmitClient(c.certificateNames()); err != nil {
			return refusalf(helloDenied, "%v", err)
		}
		return e.checkClientLimit()
	case e.checkNode(c, peer.id) != "":
		e.DeniedNodes.Add(1)
		return refusalf(helloDenied, "%s", e.checkNode(c, peer.id))
	case purpose == purposeTell: // it asks for nothing, and may well reach another cluster
		return nil
	case peer.clusterName != me.clusterName:
		return refusalf(helloCluster, "%s belongs to cluster %q, and %s to %q",
			peer.id.Name(), peer.clusterName, me.id.Name(), me.clusterName)
	case me.cluster.IsZero() && peer.to != "" && peer.to != me.id: // after a lost directory; nothing to correct
		return refusalf(helloWrongNode, "expected node %s, but this is %s", peer.to, me.id)
	case purpose == purposeRaft && me.cluster.IsZero():
		return refusalf(helloCluster, "%s has no cluster yet", me.id.Name())
	case peer.cluster != me.cluster && (purpose == purposeRaft || !peer.cluster.IsZero() && !me.cluster.IsZero()):
		return refusalf(helloCluster, "%s belongs to cluster %s, and %s to %s",
			peer.id.Name(), peer.cluster, me.id.Name(), me.cluster)
	case purpose == purposeRaft && e.cfg.MayVote != nil && !e.cfg.MayVote(peer.id.Name()):
		return refusalf(helloDenied, "%s may not vote or lead", peer.id.Name())
	case peer.to != "" && peer.to != me.id:
		return refusalf(helloWrongNode, "expected node %s, but this is %s", peer.to, me.id)
	}

	return nil
}

func refusalf(code byte, format string, args ...any) *RefusedError {
	return &RefusedError{code: code, Reason: fmt.Sprintf(format, args...)}
}

func encodeHelloReply(code byte, version uint16, body string) []byte {
	out := binary.LittleEndian.AppendUint16([]byte{code}, version)
	return append(binary.LittleEndian.AppendUint16(out, uint16(len(body))), body...)
}
