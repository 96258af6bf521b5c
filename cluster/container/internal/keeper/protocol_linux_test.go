package keeper

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
)

func connect(t *testing.T) (client, keeper *net.UnixConn) {
	addr := &net.UnixAddr{Net: "unixpacket", Name: "@" + rand.Text()}
	l, err := net.ListenUnix(addr.Net, addr)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	client, err1 := net.DialUnix(addr.Net, nil, addr)
	keeper, err2 := l.AcceptUnix()
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close(); keeper.Close() })

	return client, keeper
}

func TestTheLastAnswerArrivesAlthoughAMessageIsLeftUnread(t *testing.T) {
	client, keeper := connect(t)
	err := errors.Join(send(client, message{}), send(keeper, message{Event: Event{PID: 7}}), keeper.Close())
	if err != nil {
		t.Fatal(err)
	}

	if m, err := receive(client); err != nil || m.Event.PID != 7 {
		t.Errorf("%+v, %v", m.Event, err)
	}
	if _, err := receive(client); !errors.Is(err, io.EOF) {
		t.Errorf("after it: %v", err)
	}
}

func TestCallOfAnotherVersionIsRefused(t *testing.T) {
	client, keeper := connect(t)
	if _, err := fmt.Fprintf(client, `{"version":%d,"op":"release","ref":{"pod":"a"}}`, Version+1); err != nil {
		t.Fatal(err)
	}
	(&server{dir: Dir(t.TempDir())}).serveCall(keeper)
	m, err := receive(client)
	if err != nil || !strings.Contains(m.Event.Error, fmt.Sprintf("version %d, not %d", Version, Version+1)) {
		t.Errorf("%+v, %v", m.Event, err)
	}
}
