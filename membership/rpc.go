package membership

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/membership/internal/identity"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// rpcMethod identifies a request between two members. Every request is sent by callMember and served by serveRequest:
// one stream carries one request frame and one response frame. Only openTether sends its own, to keep the stream.
//
// The high byte of a method is the kind of its stream, the low byte is the first byte of its frame. To add a method,
// take the next number on packet.KindRequest, and add a case to dispatchRequest. Older members answer it with an error.
type rpcMethod uint16

const (
	// length-prefixed topic, data → a Handler's answer.
	methodQuery rpcMethod = packet.KindRequest<<8 | 1
	// Revision → success if the caller's attributes have arrived.
	methodHasRevision rpcMethod = packet.KindRequest<<8 | 2
	methodKeyOp       rpcMethod = packet.KindRequest<<8 | 3 // packet.KeyOp, key → success; always encrypted
	methodGetProof    rpcMethod = packet.KindRequest<<8 | 4 // nothing → the callee's identity proof
	// length-prefixed topic, data → success if a subscriber has it.
	methodSend rpcMethod = packet.KindRequest<<8 | 5
	// Nothing → why the callee cannot reach the caller; empty if it can.
	methodDialBack  rpcMethod = packet.KindRequest<<8 | 6
	methodGetName   rpcMethod = packet.KindRequest<<8 | 7 // nothing → the callee's wire name
	methodNamesHash rpcMethod = packet.KindRequest<<8 | 8 // nothing → the hash of its live members
	// The callee's wire name → nothing, or a byte of flags; the stream then stays open.
	methodTether      rpcMethod = packet.KindRequest<<8 | 9
	methodExamine     rpcMethod = packet.KindRequest<<8 | 10          // a wire name → a finding
	methodSecretKeyOp rpcMethod = packet.KindSecret<<8 | 3            // methodKeyOp where one side may have no key
	methodFetch       rpcMethod = packet.KindFetch<<8 | msgAttributes // lowest revision wanted → an attributeRecord
)

func (m rpcMethod) streamKind() byte { return byte(m >> 8) }

// rpcRequest is a decoded request frame.
type rpcRequest struct {
	method rpcMethod
	wire   string // the caller's wire name; for methodFetch, that of the attributes' owner
	body   []byte
}

// rpcOptions are what depends on the kind of a request's stream.
type rpcOptions struct {
	maxRequest  uint32 // bytes
	timeout     time.Duration
	redial      bool // retry a dial that timed out
	namesCaller bool // rpcRequest.wire is the caller, and must match its certificate
	hasStatus   bool // a response starts with a status; without one, an empty response means failure
}

// A fetch is frequent, read-only, and can be served by any member. So its stream saves the round trip for replay
// protection, and its caller tries another member instead of waiting.
var rpcOptionsByKind = [...]rpcOptions{
	packet.KindRequest: {maxRequest: maxMessageBytes, timeout: requestTimeout, redial: true, namesCaller: true, hasStatus: true},
	packet.KindSecret:  {maxRequest: 2 + 255 + 1 + 32, timeout: requestTimeout, redial: true, namesCaller: true, hasStatus: true},
	packet.KindFetch:   {maxRequest: 2 + 255 + 8, timeout: headerTimeout},
}

const (
	requestTimeout     = 10 * time.Second // for one call, including the dial
	maxConcurrentCalls = 64               // of one callMembers
	maxErrorText       = 1000             // bytes

	statusOK    = 0
	statusError = 1 // the error's text follows
)

// callMembers sends req to members, given by name, and calls f with each result until f returns false. All its
// goroutines have ended when it returns.
func (m *Members) callMembers(ctx context.Context, members map[string]netip.AddrPort, req rpcRequest,
	f func(name string, response []byte, err error) bool,
) {
	type result struct {
		name     string
		response []byte
		err      error
	}

	ctx, cancel := context.WithCancel(ctx)
	results, slots := make(chan result, len(members)), make(chan struct{}, maxConcurrentCalls)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()

	for name, addr := range members {
		wg.Go(func() {
			slots <- struct{}{}
			response, err := m.callMember(ctx, name, addr, req)
			<-slots
			if err != nil {
				err = fmt.Errorf("membership: asking %s: %w", name, err)
			}
			results <- result{name, response, err}
		})
	}

	for range members {
		if r := <-results; !f(r.name, r.response, r.err) {
			return
		}
	}
}

// callMember sends req to one member and returns its response. An empty name accepts any member at addr. A call to this
// member itself bypasses the network.
func (m *Members) callMember(ctx context.Context, name string, addr netip.AddrPort, req rpcRequest) ([]byte, error) {
	kind := req.method.streamKind()
	opts := rpcOptionsByKind[kind]

	header := appendMessageHeader(nil, byte(req.method), req.wire)
	if len(header)+len(req.body) > int(opts.maxRequest) {
		return nil, ErrTooLarge
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	m.mu.Lock()
	if m.closing {
		m.mu.Unlock()
		return nil, m.memberClosedError()
	}

	m.wg.Add(1)
	m.mu.Unlock()
	defer m.wg.Done()
	defer context.AfterFunc(m.ctx, cancel)()

	if name == m.cfg.Name {
		req.body = slices.Clone(req.body) // a Handler may edit it while it is sent to others
		response, err := m.dispatchRequest(ctx, req)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrUnanswered, err)
		}
		return slices.Clone(response), nil
	}

	if err := ctx.Err(); err != nil {
		return nil, err
	}

	mustSeal := req.method == methodKeyOp
	c, err := m.transport.dialStream(ctx, name, addr.String(), kind, mustSeal, opts.timeout)
	for opts.redial && errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		// The handshake's packets were lost.
		c, err = m.transport.dialStream(ctx, name, addr.String(), kind, mustSeal, opts.timeout)
	}

	if err != nil {
		return nil, errors.Join(err, ctx.Err())
	}
	defer c.Close() //nolint:errcheck // the response has been read
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()

	var response []byte
	if _, err = c.Write(encodeRPCFrame(header, req.body)); err == nil {
		response, err = readRPCFrame(c, maxMessageBytes)
	}

	switch {
	case err != nil:
		return nil, errors.Join(err, ctx.Err())
	case !opts.hasStatus:
		return response, nil
	case response[0] != statusOK:
		return nil, fmt.Errorf("%w: %s", ErrUnanswered, response[1:])
	}

	return response[1:], nil
}

// serveRequest reads one request from a stream of the given kind, and writes the response.
func (m *Members) serveRequest(c net.Conn, kind byte, peer identity.PeerNames) {
	opts := rpcOptionsByKind[kind]
	_ = c.SetDeadline(time.Now().Add(opts.timeout)) // an error shows at the read

	frame, err := readRPCFrame(c, opts.maxRequest)
	if err != nil {
		return
	}

	ctx, cancel := context.WithTimeout(m.ctx, opts.timeout)
	defer cancel()

	var response []byte
	req, err := decodeRPCRequest(kind, frame)
	switch {
	case opts.namesCaller && !peer.Includes(req.wire):
		err = ErrCertificate
		m.drops.countDrop(packet.BadIdentity, c.RemoteAddr(), slog.Any("error", err))
	case err != nil:
		m.drops.countDrop(packet.Malformed, c.RemoteAddr())
	case req.method == methodKeyOp && !packet.IsSealed(c):
		err = ErrNoKeys
		m.drops.countDrop(packet.BadKey, c.RemoteAddr())
	default:
		response, err = m.dispatchRequest(ctx, req)
	}

	if _, err := c.Write(opts.encodeRPCResponse(response, err)); err != nil {
		m.logs.logAttrs(slog.LevelDebug, "could not send a response", slog.Any("error", err))
		return
	}

	if err == nil && req.method == methodTether {
		m.holdInboundTether(c, req.wire)
	}
}

// dispatchRequest runs the handler of req's method.
func (m *Members) dispatchRequest(ctx context.Context, req rpcRequest) ([]byte, error) {
	switch req.method {
	case methodQuery:
		return m.handleQueryRequest(ctx, req)
	case methodHasRevision:
		return nil, m.handleHasRevision(req)
	case methodSend:
		return nil, m.handleSendRequest(req)
	case methodDialBack:
		return m.handleDialBack(ctx, req)
	case methodTether:
		return m.handleTether(req)
	case methodExamine:
		return m.handleExamine(ctx, req)
	case methodGetName:
		return []byte(m.ownWireName()), nil
	case methodNamesHash:
		return m.inbox().encodeNamesHash(), nil
	case methodKeyOp, methodSecretKeyOp:
		return nil, m.handleKeyRequest(req)
	case methodGetProof:
		return m.inbox().auth.Proof(), nil
	case methodFetch:
		return m.handleFetchRequest(req)
	}

	return nil, errors.New("unknown request")
}

func decodeRPCRequest(kind byte, frame []byte) (rpcRequest, error) {
	code, wire, body, err := splitMessageHeader(frame)
	return rpcRequest{rpcMethod(kind)<<8 | rpcMethod(code), wire, body}, err
}

// encodeRPCResponse returns the frame for a handler's result.
func (o rpcOptions) encodeRPCResponse(response []byte, err error) []byte {
	if !o.hasStatus {
		return encodeRPCFrame(nil, response)
	}
	if err == nil && 1+len(response) > maxMessageBytes {
		err = ErrTooLarge
	}

	if err != nil {
		text := err.Error()
		return encodeRPCFrame([]byte{statusError}, []byte(text[:min(len(text), maxErrorText)]))
	}

	return encodeRPCFrame([]byte{statusOK}, response)
}

// encodeRPCFrame joins header and body behind a four-byte length.
func encodeRPCFrame(header, body []byte) []byte {
	return slices.Concat(binary.BigEndian.AppendUint32(nil, uint32(len(header)+len(body))), header, body)
}

// readRPCFrame reads a frame of 1 to limit bytes.
func readRPCFrame(r io.Reader, limit uint32) ([]byte, error) {
	var length [4]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return nil, err
	}

	n := binary.BigEndian.Uint32(length[:])
	if n == 0 || n > limit {
		return nil, errMalformedMessage
	}

	b := make([]byte, n)
	_, err := io.ReadFull(r, b)
	return b, err
}
