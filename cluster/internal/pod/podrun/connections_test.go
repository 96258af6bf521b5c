package podrun

import (
	"errors"
	"io"
	"net"
	"testing"
)

func TestSocketsKeepTheirTypeAndAreForgottenOnceClosed(t *testing.T) {
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	var cs connections
	connect := func() (client, server net.Conn) {
		client, err := new(net.Dialer).DialContext(t.Context(), "tcp", l.Addr().String())
		if err == nil {
			server, err = l.Accept()
		}
		if err == nil {
			server, err = cs.add(server)
		}

		if _, isSocket := server.(*net.TCPConn); !isSocket {
			t.Fatalf("%T, %v", server, err)
		}

		return client, server
	}

	kept, _ := connect()
	defer kept.Close()

	for range 200 {
		client, server := connect()
		client.Close()
		server.Close()
	}

	if len(cs.open) > 70 {
		t.Errorf("it remembers %d connections for one that is open", len(cs.open))
	}

	cs.closeAll()
	if _, err := kept.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("the open one: %v", err)
	}
}
