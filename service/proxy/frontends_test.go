package proxy

import (
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
)

func TestServiceOfAnotherProxyIsLeftAlone(t *testing.T) {
	p, f := openFake(t, Config{})
	s := web()
	for _, labels := range []clusterparts.Labels{nil, {clusterparts.LabelServiceProxyName: ""}, nil} {
		s.Labels = labels
		if err := p.Set(t.Context(), s); err != nil || (len(f.have) > 0) != (labels == nil) {
			t.Errorf("with labels %v: %d frontends, %v", labels, len(f.have), err)
		}
	}

	cfg := nodeConfig("here", "")
	s.Labels = clusterparts.Labels{clusterparts.LabelServiceProxyName: "x"}
	s.ExternalPolicy = clusterparts.PolicyLocal

	s.HealthCheckNodePort = 30081
	if servesHealthCheck(&s, &cfg) || unservedFields(&s, &cfg) != nil {
		t.Error("its health check is not left alone")
	}
}

func TestSourceRangesByFamily(t *testing.T) {
	s := namedService("a", "10.96.0.1")
	s.LoadBalancerIPs = []netip.Addr{netip.MustParseAddr("203.0.113.5"), netip.MustParseAddr("2001:db8::5")}

	s.Annotations = map[string]string{clusterparts.AnnotationSourceRanges: "10.9.0.0/24"}
	if fs := mustFrontends(t, "", "", s); fmt.Sprint(fs[1].sources) != "[10.9.0.0/24]" || fs[2].sources != nil {
		t.Errorf("IPv4: %v, IPv6: %v", fs[1].sources, fs[2].sources)
	}

	s.Annotations[clusterparts.AnnotationSourceRanges] = "x"
	for _, s.SourceRanges = range [][]netip.Prefix{nil, {netip.MustParsePrefix("::ffff:10.0.0.0/104")}} {
		if fs, faults := buildFrontends(&s, &Config{}); len(fs) > 0 || len(faults) == 0 {
			t.Errorf("invalid ranges %v leave the address open", s.SourceRanges)
		}
	}
}

func TestSourceRangesThatLeaveAFamilyOpenAreReported(t *testing.T) {
	var log strings.Builder
	p, _ := openFake(t, Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	s := namedService("a", "10.96.0.1")
	s.LoadBalancerIPs = []netip.Addr{netip.MustParseAddr("203.0.113.5"), netip.MustParseAddr("2001:db8::5")}

	for _, c := range []struct {
		ranges, open string
		warnings     int // so far
	}{
		{"", "", 0},
		{"10.9.0.0/24", "2001:db8::5", 1},
		{"10.8.0.0/24", "2001:db8::5", 1},
		{"10.9.0.0/24,::/0", "", 1},
		{"fd09::/64", "203.0.113.5", 2},
	} {
		s.Annotations = map[string]string{clusterparts.AnnotationSourceRanges: c.ranges}
		if err := p.Set(t.Context(), s); err != nil {
			t.Fatal(err)
		}

		open := ""
		for _, problem := range p.Problems() {
			open, _, _ = strings.Cut(problem.Reason, " is open to all clients")
		}
		if warnings := strings.Count(log.String(), "open to all clients"); open != c.open || warnings != c.warnings {
			t.Errorf("ranges %q: open is %q after %d warnings, want %q after %d",
				c.ranges, open, warnings, c.open, c.warnings)
		}
	}

	if err := p.Apply(t.Context(), nil); err != nil || len(p.Problems()) > 0 {
		t.Errorf("after the service has gone: %v, %v", err, p.Problems())
	}
}
