// Package dnstest checks a server against Kubernetes' DNS specification 1.1.0 (kubernetes/dns, docs/specification.md).
// Only tests import it.
package dnstest

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	mdns "github.com/miekg/dns"
)

// cases were written from the text of the specification, and hold for CoreDNS 1.15.0 too. Records are patterns: "*"
// stands for any one field.
//
//go:embed spec_cases.json
var cases []byte

type specFile struct {
	Clusters map[string]specCluster `json:"clusters"`
	Suites   []struct {
		ID, Cluster string
		Config      struct{ Zones []string }
		Cases       []specCase
	} `json:"suites"`
}

type specCluster struct {
	Services []struct {
		NS, Name, Kind, External string
		IPs                      []netip.Addr
		Ports                    []struct {
			Name, Proto string
			Port        uint16
		}
		Endpoints []struct {
			IP       netip.Addr
			Hostname string
			Ready    *bool
		}
		PublishNotReady bool `json:"publish_not_ready"`
	}
}

type specCase struct {
	ID, Q, T, Rcode   string
	Answer, NS, Extra []string
	EDNS              *struct{ Size uint16 }
}

func (c specCluster) toServices() []clusterparts.Service {
	var all []clusterparts.Service
	for _, s := range c.Services {
		svc := clusterparts.Service{
			Namespace: s.NS, Name: s.Name, VIPs: s.IPs, Headless: s.Kind == "headless", ExternalName: s.External,
		}

		slices4 := &clusterparts.EndpointSlice{Namespace: s.NS, Name: s.Name + "-4", Service: s.Name}
		slices6 := &clusterparts.EndpointSlice{Namespace: s.NS, Name: s.Name + "-6", Service: s.Name, IPv6: true}
		for _, p := range s.Ports {
			proto := clusterparts.Protocol(strings.ToUpper(p.Proto))
			svc.Ports = append(svc.Ports, clusterparts.ServicePort{Name: p.Name, Protocol: proto, Port: p.Port})
			for _, sl := range []*clusterparts.EndpointSlice{slices4, slices6} {
				sl.Ports = append(sl.Ports, clusterparts.EndpointPort{Name: p.Name, Protocol: proto, Port: p.Port})
			}
		}

		for _, e := range s.Endpoints {
			ready := e.Ready == nil || *e.Ready
			ep := clusterparts.Endpoint{
				Addr:     e.IP,
				Hostname: e.Hostname,
				Ready:    ready || s.PublishNotReady,
				Serving:  ready,
			}
			if e.IP.Is4() {
				slices4.Endpoints = append(slices4.Endpoints, ep)
			} else {
				slices6.Endpoints = append(slices6.Endpoints, ep)
			}
		}

		svc.Slices = []*clusterparts.EndpointSlice{slices4, slices6}
		all = append(all, svc)
	}

	return all
}

// CheckSpecification runs all cases. serve must start a server for the given zone and services, and return its address.
func CheckSpecification(
	t *testing.T,
	serve func(t *testing.T, origin string, reverse []netip.Prefix, services []clusterparts.Service) string,
) {
	var file specFile
	if err := json.Unmarshal(cases, &file); err != nil {
		t.Fatal(err)
	}

	for _, suite := range file.Suites {
		var reverse []netip.Prefix
		for _, z := range suite.Config.Zones[1:] {
			reverse = append(reverse, reversePrefix(z))
		}
		server := serve(t, suite.Config.Zones[0], reverse, file.Clusters[suite.Cluster].toServices())
		for _, c := range suite.Cases {
			t.Run(c.ID, func(t *testing.T) { c.queryAndCheck(t, server) })
		}
	}
}

func (c specCase) queryAndCheck(t *testing.T, server string) {
	q := new(mdns.Msg).SetQuestion(c.Q, mdns.StringToType[c.T])
	size := uint16(1232)
	if c.EDNS != nil {
		size = c.EDNS.Size
	}

	q.SetEdns0(size, false)
	m, _, err := (&mdns.Client{Timeout: 10 * time.Second}).Exchange(q, server)
	if err != nil {
		t.Fatal(err)
	}

	if got := mdns.RcodeToString[m.Rcode]; got != c.Rcode {
		t.Errorf("%s, want %s", got, c.Rcode)
	}

	checkSection(t, "answer", c.Answer, m.Answer)
	checkSection(t, "authority", c.NS, m.Ns)
	if c.Extra != nil {
		checkSection(t, "additional", c.Extra, slices.DeleteFunc(m.Extra, func(rr mdns.RR) bool {
			return rr.Header().Rrtype == mdns.TypeOPT
		}))
	}
}

// checkSection compares records with patterns, in any order. In a pattern, * matches any one field.
func checkSection(t *testing.T, section string, want []string, got []mdns.RR) {
	t.Helper()
	if want == nil {
		return
	}

	var lines []string
	for _, rr := range got {
		lines = append(lines, strings.Join(strings.Fields(rr.String()), " "))
	}

	left := slices.Clone(lines)
	for _, w := range want {
		i := slices.IndexFunc(left, func(l string) bool { return matchesPattern(w, l) })
		if i < 0 {
			t.Errorf("%s: no %q in %q", section, w, lines)
			continue
		}
		left = slices.Delete(left, i, i+1)
	}

	if len(left) > 0 {
		t.Errorf("%s: also %q", section, left)
	}
}

func matchesPattern(pattern, line string) bool {
	p, l := strings.Fields(pattern), strings.Fields(line)
	if len(p) != len(l) {
		return false
	}

	for i := range p {
		if p[i] != "*" && p[i] != l[i] {
			return false
		}
	}

	return true
}

// reversePrefix is the prefix that a name under in-addr.arpa. or ip6.arpa. stands for.
func reversePrefix(zone string) netip.Prefix {
	labels := mdns.SplitDomainName(zone)
	digits := labels[:len(labels)-2]
	slices.Reverse(digits)

	if strings.HasSuffix(zone, ".in-addr.arpa.") {
		text := strings.Join(append(digits, "0", "0", "0", "0")[:4], ".")
		return netip.MustParsePrefix(fmt.Sprintf("%s/%d", text, 8*(len(labels)-2)))
	}

	hex := strings.Join(digits, "") + strings.Repeat("0", 32-len(digits))
	var parts []string
	for i := 0; i < 32; i += 4 {
		parts = append(parts, hex[i:i+4])
	}

	return netip.MustParsePrefix(fmt.Sprintf("%s/%d", strings.Join(parts, ":"), 4*len(digits)))
}
