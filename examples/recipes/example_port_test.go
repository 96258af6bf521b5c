package recipes_test

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// sharePort splits a port into a listener for plain HTTP, and a Config.Network for a store with TLS.
func sharePort(port net.Listener, base clusterparts.Network) (net.Listener, clusterparts.Network) {
	web, store := newSubListener(port), newSubListener(port)
	go func() {
		defer web.Close()
		defer store.Close()

		for {
			conn, err := port.Accept()
			switch {
			case err == nil:
				go route(conn, web, store)
			case errors.Is(err, net.ErrClosed):
				return
			default: // out of file descriptors, for example
				time.Sleep(50 * time.Millisecond)
			}
		}
	}()

	return web, sharedNetwork{base, net.DefaultResolver, store}
}

func route(conn net.Conn, web, store *subListener) {
	reader := bufio.NewReader(conn)
	conn.SetReadDeadline(time.Now().Add(10 * time.Second))
	first, err := reader.Peek(1)
	if err != nil {
		conn.Close()
		return
	}
	conn.SetReadDeadline(time.Time{})

	target := web
	if first[0] == 0x16 { // begins a TLS handshake
		target = store
	}

	select {
	case target.conns <- peekedConn{conn, reader}:
	case <-target.closed:
		conn.Close()
	}
}

type sharedNetwork struct {
	clusterparts.Network
	*net.Resolver // lets a host name in Join stand for all its addresses
	listener      net.Listener
}

func (n sharedNetwork) Listen(context.Context, string, string) (net.Listener, error) {
	return n.listener, nil
}

type peekedConn struct {
	net.Conn
	reader *bufio.Reader
}

func (c peekedConn) Read(p []byte) (int, error) { return c.reader.Read(p) }

// subListener gets some of a port's connections. Closing it leaves the port open.
type subListener struct {
	net.Listener
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func newSubListener(port net.Listener) *subListener {
	return &subListener{Listener: port, conns: make(chan net.Conn), closed: make(chan struct{})}
}

func (l *subListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *subListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

// One port serves HTTP and the store, which keeps all its guarantees and its mutual TLS.
func Example_sharedPort() {
	port := must(net.Listen("tcp", "127.0.0.1:0"))
	defer port.Close()
	addr := port.Addr().String()
	tlsConfig := must(raftstore.SecretTLS("n1", rand.Text()+rand.Text()))

	web, network := sharePort(port, clusterparts.SystemNetwork{})
	config := raftstore.Config{Listen: addr, Network: network, TLS: tlsConfig}

	store, stop := openStore(config)
	defer stop()
	go http.Serve(web, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Write(must(store.Get(r.Context(), "greeting")).Value)
	}))

	// Write through the store's protocol, and read through HTTP.
	remote := must(client.Open(client.Config{Servers: []string{addr}, TLS: tlsConfig}))
	defer remote.Close()
	must(remote.Put(context.Background(), "greeting", []byte("hello")))

	response := must(http.Get("http://" + addr))
	defer response.Body.Close()
	fmt.Printf("%s\n", must(io.ReadAll(response.Body)))
	// Output: hello
}
