package peer

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/memnet"
)

func TestWithdrawnSecretEndsRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		check := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}

		file, old, next := filepath.Join(t.TempDir(), "secret"), rand.Text(), rand.Text()
		check(os.WriteFile(file, []byte(old), 0o600))
		secure, err := certs.LoadSecret("n1", file, nil)
		check(err)

		network := memnet.New(memnet.Config{})
		defer network.Close()

		host := network.Host("n1")
		port, err := Listen(host, netip.AddrPortFrom(host.Addr(), 7000).String(), nil)
		check(err)
		defer port.Close()

		ended := make(chan error, 1)
		hold := func(string, json.RawMessage) (func(context.Context, *Conn) error, error) {
			return func(_ context.Context, c *Conn) error {
				_, err := io.Copy(io.Discard, c)
				ended <- err
				return nil
			}, nil
		}

		server := &Endpoint{Port: port, Cluster: "c", Node: "n1", TLS: secure}
		go server.Serve(t.Context(), map[string]Handler{"hold": hold})

		caller := &Endpoint{Port: port, Cluster: "c", Node: "n2", DialTimeout: time.Second}
		caller.TLS, err = certs.FromSecret("n2", old)
		check(err)

		c, err := caller.Dial(t.Context(), "n1", port.Addr(), "hold", true)
		check(err)
		defer c.Close()

		for step, list := range []string{old + "," + next, next + "," + old, next} {
			check(os.WriteFile(file, []byte(list), 0o600))
			time.Sleep(5500 * time.Millisecond)
			if hasEnded := len(ended) > 0; hasEnded != (list == next) {
				t.Errorf("after step %d, has the request ended? %v", step+1, hasEnded)
			}
		}
	})
}
