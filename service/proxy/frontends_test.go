package proxy

import (
	"fmt"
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

	var previous frontend
	for _, c := range [][2]string{
		{"10.9.0.0/24", "[10.9.0.0/24] []"},
		{"0.0.0.0/0", "[0.0.0.0/0] all"},
		{"0.0.0.0/0,fd09::/64", "[0.0.0.0/0] [fd09::/64]"},
		{"fd09::/64,::/0", "all [::/0]"},
	} {
		s.Annotations = map[string]string{clusterparts.AnnotationSourceRanges: c[0]}
		fs := mustFrontends(t, "", "", s)

		got := []string{"all", "all"}
		for i, f := range fs[1:] {
			if f.sources != nil {
				got[i] = fmt.Sprint(f.sources)
			}
		}
		if strings.Join(got, " ") != c[1] || fs[2].equal(&previous) {
			t.Errorf("%s allows %v, or counts as no change; want %s", c[0], got, c[1])
		}
		previous = fs[2]
	}

	s.Annotations[clusterparts.AnnotationSourceRanges] = "x"
	for _, s.SourceRanges = range [][]netip.Prefix{nil, {netip.MustParsePrefix("::ffff:10.0.0.0/104")}} {
		if fs, faults := buildFrontends(&s, &Config{}); len(fs) > 0 || len(faults) == 0 {
			t.Errorf("invalid ranges %v leave the address open", s.SourceRanges)
		}
	}
}
