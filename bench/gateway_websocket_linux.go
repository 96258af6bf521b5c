package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"golang.org/x/sys/unix"
)

// measureIdleWebSockets returns the KiB by which each WebSocket grows the proxy's resident memory, after a message in
// each direction. The kernel's sockets are not counted.
func measureIdleWebSockets(ctx context.Context) (_ float64, err error) {
	const wanted = 10_000
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err != nil {
		return 0, err
	}

	// Two descriptors each. A limit of just 20,000 is common, and a few less make no difference to the figure.
	count := int(min(wanted, (max(files.Cur, 100)-100)/2))
	if count < wanted*99/100 {
		return 0, fmt.Errorf("%w: it needs 20,000 open files, and the limit is %d", errUnjudged, files.Cur)
	}

	_, core, err := chooseCores()
	if err != nil {
		return 0, err
	}

	backend, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return 0, err
	}
	defer backend.Close()

	p, err := startProxy(ctx, "ours", proxySetup{
		core:     core,
		hosts:    fewHosts,
		backends: []string{backend.Addr().String()},
	})
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, p.close()) }()

	before, err := p.readMemory("VmRSS")
	if err != nil {
		return 0, err
	}

	sockets := make([]webSocket, count)
	for i := range sockets {
		defer sockets[i].close()
		if err := sockets[i].open(p.addr, backend); err != nil {
			return 0, fmt.Errorf("WebSocket %d: %w", i, err)
		}
	}

	if _, err := p.worker.runTurn(); err != nil {
		return 0, err
	}

	after, err := p.readMemory("VmRSS")
	if err != nil {
		return 0, err
	}

	for i := range sockets {
		if err := sockets[i].exchangeFrames(); err != nil {
			return 0, fmt.Errorf("WebSocket %d, after it was idle: %w", i, err)
		}
	}

	return (after - before) / 1024 / float64(count), nil
}

// webSocket is both ends of a connection through a proxy.
type webSocket struct{ client, server net.Conn }

func (w *webSocket) close() {
	for _, c := range []net.Conn{w.client, w.server} {
		if c != nil {
			c.Close()
		}
	}
}

// open does the handshake of RFC 6455, with the key of its example, and exchanges a message.
func (w *webSocket) open(proxy string, backend *net.TCPListener) (err error) {
	const upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n"
	deadline := time.Now().Add(2 * time.Minute)

	w.client, err = net.Dial("tcp", proxy)
	if err != nil {
		return err
	}

	_, err = fmt.Fprintf(w.client, "GET %s HTTP/1.1\r\nHost: %s\r\n%sSec-WebSocket-Version: 13\r\n"+
		"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n", routePrefix(0), routeHost(0), upgrade)
	if err := errors.Join(err, w.client.SetDeadline(deadline), backend.SetDeadline(deadline)); err != nil {
		return err
	}

	w.server, err = backend.Accept()
	if err != nil {
		return err
	}

	if err := w.server.SetDeadline(deadline); err != nil {
		return err
	}
	if _, err := http.ReadRequest(bufio.NewReader(w.server)); err != nil {
		return err
	}

	if _, err := io.WriteString(w.server,
		"HTTP/1.1 101 Switching Protocols\r\n"+upgrade+
			"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n"); err != nil {
		return err
	}

	response, err := http.ReadResponse(bufio.NewReader(w.client), nil)
	if err != nil {
		return err
	}
	if response.StatusCode != http.StatusSwitchingProtocols {
		return fmt.Errorf("the handshake gets %s", response.Status)
	}

	return w.exchangeFrames()
}

func (w *webSocket) exchangeFrames() error {
	if err := passBytes(w.client, w.server, "\x81\x82\x00\x00\x00\x00hi"); err != nil {
		return err
	}
	return passBytes(w.server, w.client, "\x81\x02hi")
}

func passBytes(from, to net.Conn, sent string) error {
	if _, err := io.WriteString(from, sent); err != nil {
		return err
	}
	got := make([]byte, len(sent))
	if _, err := io.ReadFull(to, got); err != nil || string(got) == sent {
		return err
	}
	return fmt.Errorf("sent %q, got %q", sent, got)
}
