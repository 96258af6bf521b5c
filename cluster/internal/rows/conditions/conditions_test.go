package conditions

import (
	"crypto/x509"
	"log/slog"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/state"
)

func newCountingSet() (*Set, *int) {
	changes := new(int)
	return NewSet(Config{Changed: func() { *changes++ }, Logger: slog.New(slog.DiscardHandler)}), changes
}

func TestOnlyANewReasonIsAChange(t *testing.T) {
	s, changes := newCountingSet()
	for i, step := range []struct {
		reason  string
		changes int
	}{{"", 0}, {"full", 1}, {"full", 1}, {"no inodes", 2}, {"", 3}, {"", 3}} {
		s.Report(DiskPressure, step.reason)

		present := s.Present()
		if *changes != step.changes || present[state.DiskPressure] != (step.reason != "") || len(present) != len(all) {
			t.Errorf("step %d: %d changes and %v, want %d", i, *changes, present, step.changes)
		}
	}
}

func TestConditionsGoIntoTheRowAndReadiness(t *testing.T) {
	s, _ := newCountingSet()
	s.Report(DiskPressure, "full")
	s.Report(MemoryPressure, "low")
	s.Report(CertificateExpiring, "soon")

	fromGossip := map[string]string{state.MemoryPressure: "the application's"}
	a := state.NodeAttributes{Conditions: fromGossip}
	s.AddTo(&a)

	want := map[string]string{state.DiskPressure: "full", state.MemoryPressure: "the application's"}
	if !maps.Equal(a.Conditions, want) ||
		!maps.Equal(a.Warnings, map[string]string{state.CertificateExpiring: "soon"}) {
		t.Errorf("conditions %v, warnings %v", a.Conditions, a.Warnings)
	}
	if len(fromGossip) != 1 {
		t.Errorf("gossip's map was modified: %v", fromGossip)
	}

	if why := s.WhyUnready(); why != "" {
		t.Errorf("unready because of %q", why)
	}

	s.Report(CertificateInvalid, "expired")
	if why := s.WhyUnready(); why != "expired" {
		t.Errorf("unready because of %q, want the certificate", why)
	}
}

func TestJudgeChain(t *testing.T) {
	day := func(n int) time.Time { return time.Date(2030, 1, 1+n, 0, 0, 0, 0, time.UTC) }
	chain := func(leafDays, caDays int) []*x509.Certificate {
		return []*x509.Certificate{
			{NotBefore: day(0), NotAfter: day(leafDays), DNSNames: []string{"n1"}},
			{NotBefore: day(0), NotAfter: day(caDays), IsCA: true},
		}
	}

	for name, c := range map[string]struct {
		chain             []*x509.Certificate
		now               int
		invalid, expiring string
	}{
		"valid":             {chain: chain(100, 1000), now: 89},
		"in its last tenth": {chain: chain(100, 1000), now: 91, expiring: "its certificate expires at 2030-04-11"},
		"a long life":       {chain: chain(1000, 2000), now: 969},
		"its last 30 days":  {chain: chain(1000, 2000), now: 971, expiring: "its certificate expires"},
		"expired":           {chain: chain(100, 1000), now: 101, invalid: "its certificate expired"},
		"not yet valid":     {chain: chain(100, 1000), now: -1, invalid: "by its clock"},
		"the CA is first":   {chain: chain(100, 50), now: 51, invalid: "the certificate of its authority expired"},
	} {
		matches := func(got, want string) bool { return strings.HasPrefix(got, want) && (got == "") == (want == "") }

		invalid, expiring := judgeChain(c.chain, "n1", day(c.now))
		if !matches(invalid, c.invalid) || !matches(expiring, c.expiring) {
			t.Errorf("%s: invalid %q, expiring %q", name, invalid, expiring)
		}
	}
}

func TestUnservedServicesAreNamedByTheFirst(t *testing.T) {
	for want, reasons := range map[string]map[string]string{
		"":                     nil,
		"a/b: port":            {"a/b": "port"},
		"a/b and others: port": {"x/y": "other", "a/b": "port"},
	} {
		if got := summarizeUnserved(reasons); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestAnUnfilteredLinkIsAMisconfiguration(t *testing.T) {
	const warning = "pod links: link cpod1 is a port of br0"
	n := Network{
		PartWarnings:       func() string { return warning },
		PodNetworkWarnings: func() string { return "" },
		HasPodLinks:        true,
	}
	if got := n.describeHost(); got != warning {
		t.Errorf("got %q", got)
	}
}

func TestThePodNetworkJudgesForwardChains(t *testing.T) {
	n := Network{
		PartWarnings:       func() string { return "rp_filter\n\nforward chain: docker\nrp_filter" },
		PodNetworkWarnings: func() string { return "forwarding is off" },
	}
	if got, want := n.describeHost(), "forward chain: docker; forwarding is off; rp_filter"; got != want {
		t.Errorf("without links: got %q, want %q", got, want)
	}

	n.HasPodLinks = true
	if got, want := n.describeHost(), "forwarding is off; rp_filter"; got != want {
		t.Errorf("with links: got %q, want %q", got, want)
	}
}
