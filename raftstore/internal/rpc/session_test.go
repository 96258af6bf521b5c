package rpc

import (
	"context"
	"errors"
	"testing"

	"github.com/clusterparts/clusterparts/internal/memnet"
)

func TestClientRejectsAServerThatIsTooOld(t *testing.T) {
	status := (&ServerStatus{IsReady: true, TicketsSince: 7}).AppendTo(nil)

	// v0.8.0 lacks the last field, v0.5.0 the last two, and v0.2.0 the last three.
	for missing, want := range []error{nil, nil, ErrVersion, ErrVersion} {
		withVirtualNetwork(t, func(t *testing.T, n *memnet.Net) {
			listen(t, n, "a", func(cfg *Config) {
				cfg.AdmitClient = func([]string) error { return nil }
				cfg.ServeClient = func(context.Context, *ServerCall) []byte { return status[:len(status)-missing] }
			})

			session, err := (&Dialer{Network: n.Host("client")}).Dial(t.Context(), "a:7")
			if err != nil {
				t.Fatal(err)
			}
			defer session.Close()

			if _, err := session.AskStatus(t.Context(), 0); !errors.Is(err, want) {
				t.Errorf("without %d fields: %v, want %v", missing, err, want)
			}
		})
	}
}
