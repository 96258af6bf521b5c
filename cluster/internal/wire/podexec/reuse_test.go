package podexec

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/session"
)

func TestCallsOfAClientShareAConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refuse := func(context.Context, string, io.Reader, session.WriteOptions) error { return fs.ErrPermission }
		served := session.New(func(string) session.Backend { return session.Backend{WriteFile: refuse} })
		handle := func(ctx context.Context, c *peer.Conn, _ []string, _ json.RawMessage) error {
			return ServeSession(ctx, c, func(context.Context) (*session.Session, <-chan struct{}, error) {
				return served, nil, nil
			})
		}
		node := &peer.Endpoint{Clients: map[string]peer.ClientHandler{SessionRequest: handle}}

		var accepted []net.Conn
		dial := func() (net.Conn, error) {
			near, far := net.Pipe()
			accepted = append(accepted, far)
			go func() {
				far.Read(make([]byte, 1)) // the protocol
				node.ServeConnection(t.Context(), far, nil)
			}()
			return near, nil
		}

		var conns peer.ClientConns
		defer conns.Close()

		ask := func(ctx context.Context, _, _, _ string) (net.Conn, error) {
			return conns.Ask(ctx, "n1", dial, nil, SessionRequest, nil)
		}
		s := NewSession(Dialer{UntilClosed: context.WithCancel, Dial: ask}, "default/a")

		// Each result comes while the input is still being sent.
		call := func(wantConns int) {
			t.Helper()
			err := s.WriteFile(t.Context(), "/f", rand.Reader, session.WriteOptions{})
			if !errors.Is(err, fs.ErrPermission) || len(accepted) != wantConns {
				t.Fatalf("%v, after %d connections; want %d", err, len(accepted), wantConns)
			}
		}

		for range 10 {
			call(1)
			time.Sleep(3 * time.Second)
		}

		accepted[0].Close()
		call(2)
		time.Sleep(time.Minute)
		call(3)

		// A client that is never idle must show its certificate again too.
		for range 15 {
			time.Sleep(4 * time.Second)
			call(3)
		}
		call(4)
	})
}
