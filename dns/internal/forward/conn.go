package forward

import (
	"encoding/binary"
	"math/rand/v2"
	"net"
	"syscall"
	"time"
)

// exchange is one query to one upstream. The Forwarder's lock guards its mutable fields.
type exchange struct {
	flight      *flight
	to          *upstream
	tcp         *tcpClient // that carries it; nil over UDP
	firstInLine bool       // tcp had no other exchange when it got this one
	noEDNS      bool       // the query has no OPT record
	avoidEDNS   bool       // its reply showed that further tries at this upstream should have none
	declined    bool       // the upstream does not serve the name, which is no passing failure
	isCharged   bool       // to the upstream's budget for retries
	number      uint64     // among the queries to its upstream, from 1
	ahead       uint64     // the upstream's backlog when it was sent
	sent        time.Duration
	query       []byte // changes only before it is sent
	id          uint16
	conn        *upstreamConn // nil until it is registered on a connection
	done        bool          // answered, failed or abandoned
}

// upstreamConn is a TCP connection or a connected UDP socket, which receives packets only from its upstream.
type upstreamConn struct {
	conn          net.Conn
	to            *upstream
	raw           syscall.RawConn // of conn, if it has one
	pending       map[uint16]*exchange
	used          bool // it has carried a query
	replied       bool // it has carried a reply
	awaitingReply bool // a query was sent since the last reply

	awaitedSince time.Duration // when the first such query was written; only for TCP
}

func newUpstreamConn(conn net.Conn) *upstreamConn {
	uc := &upstreamConn{conn: conn, pending: map[uint16]*exchange{}}
	if c, ok := conn.(syscall.Conn); ok {
		uc.raw, _ = c.SyscallConn() // without it, writePacket uses Write
	}
	return uc
}

// registerExchange gives x a random ID that is unused on uc. The caller holds the lock.
func (uc *upstreamConn) registerExchange(x *exchange) bool {
	if len(uc.pending) >= 1<<15 {
		return false
	}

	x.id = uint16(rand.Uint32())
	for uc.pending[x.id] != nil {
		x.id = uint16(rand.Uint32())
	}

	binary.BigEndian.PutUint16(x.query, x.id)
	x.conn, uc.pending[x.id] = uc, x
	uc.used = true
	return true
}

// registerConn tracks conn so that Close will close it. It returns nil if Close has begun or u was removed.
func (f *Forwarder) registerConn(u *upstream, conn net.Conn) *upstreamConn {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.closed || u.ctx.Err() != nil {
		conn.Close()
		return nil
	}

	uc := newUpstreamConn(conn)
	uc.to = u
	f.conns[uc] = struct{}{}
	return uc
}

// closeUpstreamConn closes uc and returns its pending exchanges.
func (f *Forwarder) closeUpstreamConn(uc *upstreamConn) []*exchange {
	uc.conn.Close()
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.conns, uc)
	var pending []*exchange
	for _, x := range uc.pending {
		pending = append(pending, x)
	}
	return pending
}
