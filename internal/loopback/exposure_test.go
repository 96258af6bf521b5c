package loopback_test

import (
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/internal/memnet"
)

func TestOnlyLoopbackAndTheTestNetworkAreNotExposed(t *testing.T) {
	simulated := memnet.New(memnet.Config{})
	defer simulated.Close()
	host := simulated.Host("a")

	for addr, want := range map[string]bool{
		"127.0.0.1:0": false, "127.9.9.9:1": false, "[::1]:1": false, "[::ffff:127.0.0.1]:1": false, "LocalHost:1": false,
		":1": true, "0.0.0.0:1": true, "[::]:1": true, "192.0.2.1:1": true, "localhost.example:1": true, "pipe": true,
	} {
		for _, network := range []any{nil, clusterparts.SystemNetwork{}, struct{ clusterparts.Network }{host}} {
			if got := loopback.IsExposed(network, addr); got != want {
				t.Errorf("IsExposed(%T, %q) = %v", network, addr, got)
			}
		}
		if loopback.IsExposed(host, addr) {
			t.Errorf("%q is exposed in the simulated network", addr)
		}
	}
}
