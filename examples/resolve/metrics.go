package main

import (
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/webguard"
)

// serveDNSMetrics serves /metrics in Prometheus' text format, and /ready. forwarders is keyed by domain.
func serveDNSMetrics(
	address string, hosts []string, srv *dns.Server, zone *dns.Zone, forwarders map[string]*dns.Forwarder,
) (*http.Server, error) {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, err
	}

	mux := http.NewServeMux()
	mux.HandleFunc("/metrics", func(w http.ResponseWriter, _ *http.Request) {
		s, z := srv.Stats(), zone.Stats()
		for _, m := range []struct {
			name  string
			value uint64
		}{
			{`dns_requests_total{network="udp"}`, s.UDP},
			{`dns_requests_total{network="tcp"}`, s.TCP},
			{`dns_answers_total{rcode="NOERROR"}`, s.NoError},
			{`dns_answers_total{rcode="FORMERR"}`, s.FormErr},
			{`dns_answers_total{rcode="SERVFAIL"}`, s.ServFail},
			{`dns_answers_total{rcode="NXDOMAIN"}`, s.NXDomain},
			{`dns_answers_total{rcode="NOTIMP"}`, s.NotImp},
			{`dns_answers_total{rcode="REFUSED"}`, s.Refused},
			{"dns_dropped_total", s.Dropped},
			{"dns_limited_total", s.Limited},
			{"dns_truncated_total", s.Truncated},
			{"dns_tcp_conns", uint64(s.TCPConns)},
			{"dns_zone_services", uint64(z.Services)},
			{"dns_zone_refused_total", z.Refused},
		} {
			fmt.Fprintln(w, m.name, m.value)
		}

		for domain, f := range forwarders {
			st := f.Stats()
			fmt.Fprintf(w,
				"dns_forward_hits_total{domain=%q} %d\ndns_forward_asked_total{domain=%[1]q} %[3]d\ndns_forward_failed_total{domain=%[1]q} %[4]d\n",
				domain, st.Hits, st.Asked, st.Failed)
		}
	})

	mux.HandleFunc("/ready", func(w http.ResponseWriter, _ *http.Request) {
		if !srv.Ready() {
			http.Error(w, "not ready", http.StatusServiceUnavailable)
		}
	})

	guarded := webguard.Handler(mux, "-metrics-hosts", hosts)
	h := &http.Server{Addr: l.Addr().String(), Handler: guarded, ReadHeaderTimeout: 10 * time.Second}
	go h.Serve(l) //nolint:errcheck // returns after Close
	return h, nil
}
