package registry

import (
	"context"
	"encoding/hex"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

const dialTimeout = 5 * time.Second

// peerHandler serves other nodes and this node's image store. The nodes' port has authenticated them.
func (r *Registry) peerHandler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/v2/", r.handle(r.route))
	mux.Handle("GET /copies", r.handle(r.listCopies))
	mux.Handle("GET /copies/{digest}", r.handle(r.getCopy))
	mux.Handle("PUT /copies/{digest}", r.handle(r.putCopy))
	mux.Handle("DELETE /copies/{digest}", r.handle(r.deleteCopy))
	mux.Handle("GET /layers/{digest}/{host}", r.handle(r.getLayer))

	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.Context().Value(workerKey{}) != nil {
			r.handle(r.routeForWorker)(w, req)
		} else {
			mux.ServeHTTP(w, req)
		}
	})
}

// peers is HTTP over the connections between the nodes' addons. It is its own server's listener.
type peers struct {
	node      *cluster.Node
	server    *http.Server
	transport *http.Transport
	incoming  chan net.Conn
	life      context.Context
	stop      context.CancelFunc
}

func discardedLog() *log.Logger { return log.New(io.Discard, "", 0) }

func newPeers(node *cluster.Node, handler http.Handler) *peers {
	p := &peers{node: node, incoming: make(chan net.Conn)}
	p.life, p.stop = context.WithCancel(context.Background())
	p.server = &http.Server{
		Handler:           handler,
		ConnContext:       noteWorker,
		MaxHeaderBytes:    64 << 10,
		ReadHeaderTimeout: clientTimeout,
		IdleTimeout:       clientTimeout,
		ErrorLog:          discardedLog(),
	}

	p.transport = &http.Transport{
		DialContext:         p.dial,
		DisableCompression:  true,
		MaxIdleConnsPerHost: parallelBlobs,
		IdleConnTimeout:     clientTimeout / 2,
	}

	return p
}

// serve returns after close, when the server is done with every connection.
func (p *peers) serve() {
	var conns sync.WaitGroup
	p.server.ConnState = func(_ net.Conn, s http.ConnState) {
		if s == http.StateNew {
			conns.Add(1)
		} else if s == http.StateClosed || s == http.StateHijacked {
			conns.Done()
		}
	}

	_ = p.server.Serve(p) // its error is that of close
	conns.Wait()
}

func (p *peers) close() {
	p.stop()
	p.server.Close()
	p.transport.CloseIdleConnections()
}

func (p *peers) Accept() (net.Conn, error) {
	select {
	case c := <-p.incoming:
		return c, nil
	case <-p.life.Done():
		return nil, net.ErrClosed
	}
}

func (p *peers) Close() error { p.stop(); return nil }

func (p *peers) Addr() net.Addr { return net.TCPAddrFromAddrPort(p.node.Addr()) }

// accept gives a connection to the server, and waits until that is done with it.
func (p *peers) accept(ctx context.Context, _ string, c net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	select {
	case p.incoming <- watchedConn{c, cancel}:
		<-ctx.Done()
	case <-p.life.Done():
	case <-ctx.Done():
	}
}

type watchedConn struct {
	net.Conn
	onClose func()
}

func (c watchedConn) Close() error {
	defer c.onClose()
	return c.Conn.Close()
}

// dial returns a connection that ends when its node is no longer up, since a dead machine does not end it.
func (p *peers) dial(ctx context.Context, _, address string) (net.Conn, error) {
	host, _, _ := net.SplitHostPort(address)
	name, err := hex.DecodeString(host)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	defer context.AfterFunc(p.life, cancel)()

	if p.node.Store == nil {
		return p.node.DialAddon(ctx, ownServer, addonName)
	}

	c, err := p.node.DialAddon(ctx, string(name), addonName)
	if err != nil || string(name) == p.node.Name() {
		return c, err
	}

	open, closed := context.WithCancel(p.life)
	var watching sync.WaitGroup
	watching.Go(func() {
		defer c.Close()
		for retry.Sleep(open, time.Second) {
			row, err := p.node.Nodes.Get(open, string(name), raftstore.Local())
			if err != nil || !answers(row.Value.Status.State) {
				return
			}
		}
	})

	return watchedConn{c, func() { closed(); watching.Wait() }}, nil
}

// to returns a transport that sends every request to one node.
func (p *peers) to(node string) http.RoundTripper { return nodeTransport{p.transport, node} }

type nodeTransport struct {
	shared *http.Transport
	node   string
}

func (t nodeTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	routed := req.Clone(req.Context())
	routed.URL.Scheme, routed.URL.Host = "http", hex.EncodeToString([]byte(t.node)) // not every name is a host's

	response, err := t.shared.RoundTrip(routed)
	if err != nil {
		return nil, err
	}

	response.Request = req // or the caller would take that name for the target of a redirect
	return response, nil
}

// ask returns the body of a successful answer, from an offset on.
func (p *peers) ask(ctx context.Context, node, method, path string, offset int64) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, method, fmt.Sprintf("http://%s%s?offset=%d", Host, path, offset), nil)
	if err != nil {
		return nil, err
	}

	response, err := p.to(node).RoundTrip(req)
	if err != nil {
		return nil, fmt.Errorf("node %s: %w", node, err)
	}
	if response.StatusCode == http.StatusOK {
		return response.Body, nil
	}

	response.Body.Close()
	if response.StatusCode == http.StatusInsufficientStorage {
		return nil, noRoom(node)
	}
	if response.StatusCode == http.StatusNotFound {
		return nil, fmt.Errorf("node %s: %w", node, errNoCopy)
	}

	return nil, fmt.Errorf("node %s answers %s", node, response.Status)
}

func askedOffset(req *http.Request) int64 {
	offset, _ := strconv.ParseInt(req.URL.Query().Get("offset"), 10, 62) // wrong bytes fail their digest
	return max(offset, 0)
}
