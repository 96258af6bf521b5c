package rpc

import (
	"bufio"
	"crypto/tls"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/internal/platform"
)

// acceptConnections serves the listener until Disconnect.
func (e *Endpoint) acceptConnections() {
	pause := time.NewTimer(0)
	defer pause.Stop()

	<-pause.C
	for {
		nc, err := e.listener.Accept()
		if err != nil {
			if platform.IsOutOfDescriptors(err) { // or else the endpoint is disconnected
				e.warnOfShortage("cannot accept connections; raise the limit on file descriptors", "error", err)
			}

			pause.Reset(50 * time.Millisecond)
			select {
			case <-pause.C:
				continue
			case <-e.stop:
				return
			}
		}

		disableNagle(nc)
		if e.serverTLS != nil {
			nc = tls.Server(nc, e.serverTLS)
		}

		c := e.registerConn(nc)
		if c == nil {
			continue
		}

		e.trackUnidentified(c)
		if !e.goUnlessDisconnected(func() { e.handleInbound(c) }) {
			c.closeAbruptly()
		}
	}
}

// warnOfShortage logs once a minute, since those who are turned away keep trying.
func (e *Endpoint) warnOfShortage(message string, args ...any) {
	e.mu.Lock()
	isDue := time.Since(e.shortageAt) >= time.Minute
	if isDue {
		e.shortageAt = time.Now()
	}
	e.mu.Unlock()

	if isDue {
		e.cfg.Logger.Warn(message, args...) //nolint:sloglint // the callers pass a few fixed texts
	}
}

// trackUnidentified registers an inbound connection that has not sent its hello. At the limit it closes the oldest one.
func (e *Endpoint) trackUnidentified(c *conn) {
	limit := min(maxUnidentified, max(platform.DescriptorLimit()/8, 1)) // half of what the clients leave

	e.mu.Lock()
	var oldest *conn
	if len(e.unidentified) >= limit {
		oldest = e.unidentified[0]
		e.unidentified = slices.Delete(e.unidentified, 0, 1)
	}

	e.unidentified = append(e.unidentified, c)
	e.mu.Unlock()
	if oldest != nil {
		oldest.closeAbruptly()
	}
}

// untrackUnidentified is called when the hello has arrived or failed.
func (e *Endpoint) untrackUnidentified(c *conn) {
	e.mu.Lock()
	if i := slices.Index(e.unidentified, c); i >= 0 {
		e.unidentified = slices.Delete(e.unidentified, i, i+1)
	}
	e.mu.Unlock()
}

// handleInbound answers the hello, and then serves calls or a client, passes the connection to Raft, or closes it.
func (e *Endpoint) handleInbound(c *conn) {
	_ = c.SetDeadline(time.Now().Add(helloTimeout))
	purpose, peer, err := e.receiveHello(c)
	e.untrackUnidentified(c)

	if err != nil {
		c.closeAbruptly()
		e.recordFailedHello("in", c.RemoteAddr().String(), err)
		return
	}

	if purpose == purposeTell {
		c.closeAbruptly()
		return
	}
	if purpose == purposeClient {
		e.serveSession(c, e.cfg.ServeClient)
		return
	}

	if e.Connections() > maxOpen {
		c.closeAbruptly()
		e.warnOfShortage("too many connections", "node", string(peer.id), "open", maxOpen)
		return
	}

	_ = c.SetDeadline(time.Time{})
	e.SetPeerAddress(peer.id, peer.addr)

	e.mu.Lock()
	c.caller = peer.id
	e.mu.Unlock()

	c.traffic = e.TrafficWith(peer.id)
	if purpose == purposeCall {
		e.serveRequests(c, peer)
		return
	}

	if e.cfg.IsRaftStuck != nil && e.cfg.IsRaftStuck() {
		// Each of the leader's retries would hold a connection and its entries.
		c.closeAbruptly()
		return
	}

	lent := &raftConn{conn: c, onClose: func() {
		if e.cfg.OnRaftConnClosed != nil {
			e.cfg.OnRaftConnClosed(peer.id)
		}
		e.raft.inUse.Done()
	}}

	e.raft.inUse.Add(1)
	select {
	case e.raft.accepted <- lent:
	case <-e.stop:
		c.closeAbruptly()
		_ = lent.Close()
	}
}

// serveRequests handles the calls that arrive on a connection.
func (e *Endpoint) serveRequests(c *conn, peer hello) {
	w := newFrameWriter(c)
	defer w.closeConnection()

	e.goUnlessDisconnected(w.runWriteLoop)
	r := bufio.NewReaderSize(c, callBuffer)
	for {
		kind, number, body, err := readFrameUpTo(r, maxForward)
		if err != nil || kind == kindReply {
			return
		}
		e.cfg.Handle(Request{peer.id, kind, body}, func(s Status, b []byte) {
			w.enqueueFrame(encodeFrame(kindReply, number, []byte{byte(s)}, b))
		})
	}
}
