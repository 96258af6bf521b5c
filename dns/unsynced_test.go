package dns

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
)

// Neither NXDOMAIN, nor an empty answer, nor a wildcard stands in for records that may still come.
func TestUnsyncedZoneClaimsNothing(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		z := newZone(t, ZoneConfig{ExpectServices: true, Reverse: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}})
		serveInMemory(t, n, Config{Routes: map[string]Source{"cluster.local": z, "10.in-addr.arpa": z}})

		const file = "*.apps A 10.9.0.1\n*.svc A 10.9.0.2\n*.10.in-addr.arpa. PTR unknown.test.\n"
		mustSucceed(t, z.Load(strings.NewReader(file)))
		wantAnswer(t, n, "client", "a.apps.cluster.local. A", "NOERROR 10.9.0.1")

		onceSynced := map[string]string{
			"none.cluster.local. A":      "NXDOMAIN",
			"cluster.local. MX":          "NOERROR",
			"apps.cluster.local. A":      "NOERROR",
			webName + " A":               "NOERROR 10.0.0.1",
			"a.b.svc.cluster.local. A":   "NOERROR 10.9.0.2",
			"1.0.0.10.in-addr.arpa. PTR": "NOERROR " + webName,
		}
		for question := range onceSynced {
			wantAnswer(t, n, "client", question, "SERVFAIL")
		}

		mustSucceed(t, z.Apply([]clusterparts.Service{webService("10.0.0.1")}))
		for question, want := range onceSynced {
			wantAnswer(t, n, "client", question, want)
		}
	})
}
