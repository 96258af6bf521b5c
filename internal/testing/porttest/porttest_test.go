package porttest_test

import (
	"net"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/porttest"
)

// Among so many random ports, two would be the same without the reservation.
func TestAddressesDifferAndAreFree(t *testing.T) {
	for _, addr := range porttest.Addrs(t, 400) {
		l, err := net.Listen("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
	}
}
