package peer

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
)

// The lines are those that nodes of the first release send, so that a cluster can be upgraded node by node.
func TestRequestsOnTheWire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := memnet.New(memnet.Config{})
		defer network.Close()

		host := network.Host("n1")
		port, err := Listen(host, netip.AddrPortFrom(host.Addr(), 7000).String(), nil)
		if err != nil {
			t.Fatal(err)
		}
		defer port.Close()

		echo := func(from string, args json.RawMessage) (func(context.Context, *Conn) error, error) {
			return func(_ context.Context, c *Conn) error { return c.SendLine([]any{from, args}) }, nil
		}

		e := &Endpoint{Port: port, Cluster: "c", Node: "n1", DialTimeout: time.Second}
		go e.Serve(t.Context(), map[string]Handler{"barrier": echo, "logs": echo})
		for request, want := range map[string]string{
			`{"cluster":"c","from":"n2","to":"n1","barrier":true}`:       "{}\n[\"n2\",true]\n",
			`{"cluster":"c","from":"n2","to":"n1","logs":{"pod":"a/b"}}`: "{}\n[\"n2\",{\"pod\":\"a/b\"}]\n",
			`{"cluster":"c","from":"n2","to":"n1","exec":{}}`:            `{"error":"this version does not know the request"}` + "\n",
			`{"cluster":"d","from":"n2","to":"n1","barrier":true}`:       `{"error":"this is another node, or another cluster"}` + "\n",
			`{"cluster":"c","from":"n2","to":"n3","barrier":true}`:       `{"error":"this is another node, or another cluster"}` + "\n",
			`{"cluster"`: "",
		} {
			c, err := port.Network(Requests).DialContext(t.Context(), "tcp", port.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			fmt.Fprintln(c, request)
			if got, _ := io.ReadAll(c); string(got) != want {
				t.Errorf("%s gets %q; want %q", request, got, want)
			}
			c.Close()
		}
	})
}
