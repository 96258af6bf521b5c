package zones

import (
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

func TestOnlyAGatewayNeedsForwarding(t *testing.T) {
	t.Parallel()
	h := nstest.NewWithNetfilter(t).Host("gateway")
	h.SetSysctl("net.ipv4.ip_forward", "0")

	e, err := Open(Config{NetNS: h.Path()})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close()

	for to, want := range map[string]int{"host": 0, "wan": 1} {
		fw, err := Parse("zone trust members\nwan 0 eth0\nlan 1 eth1\n\nfrom to action what\nlan " + to +
			" accept all\n")
		if err == nil {
			err = e.Apply(t.Context(), fw)
		}
		if s := e.Stats(); err != nil || s.HostProblems != want || strings.Count(s.HostWarnings, "ip_forward") != want {
			t.Errorf("to %s: %+v, %v", to, s, err)
		}
	}
}
