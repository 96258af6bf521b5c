package dns

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
)

func oneRecord(rtype, data string) []Record { return []Record{{Type: rtype, Data: data}} }

// serveHosts serves some hosts before two zones, and before an upstream that gives every name the address 192.0.2.1.
func serveHosts(t *testing.T, n *memnet.Net, cfg Config) *Server {
	t.Helper()
	_, up := startUpstream(t, n, "up", "test.", map[string]string{"*": "192.0.2.1"})
	cluster := webZone(t)
	searchRoute, search := cluster.Search()

	cfg.Recursion = hostPrefix(n.Host("client"))
	cfg.Routes = map[string]Source{
		"test":          startForwarder(t, n, up),
		"corp.test":     loadedZone(t, "db A 10.1.0.1\nsql CNAME db\ncode CNAME git.a.test."),
		"cluster.local": cluster,
		searchRoute:     search,
	}

	cfg.Hosts = map[string][]Record{
		"Git.a.test":                 {{Type: "A", Data: "10.0.0.7"}, {Type: "MX", Data: "10 mail.test"}},
		"unrouted.example.":          oneRecord("A", "10.0.0.7"),
		"six.test":                   oneRecord("AAAA", "fd00::7"),
		"blocked.test":               oneRecord("A", "0.0.0.0"),
		"db.corp.test":               oneRecord("A", "10.0.0.8"),
		"8.0.0.10.in-addr.arpa":      oneRecord("PTR", "chosen.test"),
		"old.shop.svc.cluster.local": oneRecord("A", "10.0.0.9"),
		"shop.test":                  oneRecord("CNAME", webName),
		"away.test":                  oneRecord("CNAME", "cdn.away.test"),
		"loop.test":                  oneRecord("CNAME", "loop.test"),
	}

	return serveInMemory(t, n, cfg)
}

func TestHosts(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		srv := serveHosts(t, n, Config{})
		const searched = ".search.shop.cluster.local.ap.k8s.io. A"

		for question, want := range map[string]string{
			"GIT.a.test. A":              "NOERROR 10.0.0.7",
			"git.a.test. MX":             "NOERROR 10 mail.test.",
			"git.a.test. ANY":            `NOERROR "RFC8482" ""`,
			"git.a.test. AXFR":           "REFUSED",
			"pages.git.a.test. A":        "NOERROR 192.0.2.1",
			"a.test. A":                  "NOERROR 192.0.2.1",
			"six.test. A":                "NOERROR",
			"unrouted.example. A":        "NOERROR 10.0.0.7",
			"7.0.0.10.in-addr.arpa. PTR": "NOERROR git.a.test. unrouted.example.",
			"8.0.0.10.in-addr.arpa. PTR": "NOERROR chosen.test.",
			"0.0.0.0.in-addr.arpa. PTR":  "REFUSED",
			"sql.corp.test. A":           "NOERROR 10.0.0.8 db.corp.test.",
			"code.corp.test. A":          "NOERROR 10.0.0.7 git.a.test.",
			"shop.test. A":               "NOERROR 10.0.0.1 " + webName,
			"shop.test. CNAME":           "NOERROR " + webName,
			"away.test. A":               "NOERROR 192.0.2.1 cdn.away.test.",
			"git.a.test" + searched:      "NOERROR 10.0.0.7 git.a.test.",
			"old" + searched:             "NOERROR 10.0.0.9 old.shop.svc.cluster.local.",
		} {
			wantAnswer(t, n, "client", question, want)
		}

		if m := askFrom(t, n, "client", questionA("loop.test.")); srv.Stats().ServFail != 1 {
			t.Errorf("a loop: %v", m)
		}

		// The upstream's answer for a.test is in the cache by now.
		mustSucceed(t, srv.SetHosts(map[string][]Record{"a.test": oneRecord("A", "10.0.0.5")}))
		wantAnswer(t, n, "client", "a.test. A", "NOERROR 10.0.0.5")
		wantAnswer(t, n, "client", "git.a.test. A", "NOERROR 192.0.2.1")

		mustSucceed(t, srv.SetHosts(nil))
		wantAnswer(t, n, "client", "a.test. A", "NOERROR 192.0.2.1")
	})
}

func TestHostsKeepAccessControl(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		serveHosts(t, n, Config{
			Clients:       slices.Concat(hostPrefix(n.Host("client")), hostPrefix(n.Host("guest"))),
			View:          func(netip.Addr) *View { return &View{Namespaces: map[string]bool{"bank": true}} },
			AnsweredNames: []string{"unrouted.example"},
			Answered: func(context.Context, netip.Addr, string, []netip.Addr, time.Duration) error {
				return errors.New("the firewall is broken")
			},
		})

		wantAnswer(t, n, "stranger", "git.a.test. A", "REFUSED")
		wantAnswer(t, n, "guest", "git.a.test. A", "NOERROR 10.0.0.7")
		wantAnswer(t, n, "guest", "pages.git.a.test. A", "REFUSED")
		wantAnswer(t, n, "guest", "away.test. A", "NOERROR cdn.away.test.")
		wantAnswer(t, n, "client", "shop.test. A", "NXDOMAIN "+webName)
		wantAnswer(t, n, "client", "unrouted.example. A", "SERVFAIL")
	})
}

func TestInvalidHostsChangeNothing(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		srv := serveHosts(t, n, Config{})
		valid := oneRecord("A", "10.0.0.1")

		for name, records := range map[string][]Record{
			"":            valid,
			".":           valid,
			"*.test":      valid,
			"a..test":     valid,
			"empty.test":  nil,
			"blank.test":  oneRecord("A", ""),
			"family.test": oneRecord("A", "fd00::1"),
			"sub.test":    oneRecord("NS", "ns.test"),
			"twice.test":  slices.Concat(valid, valid),
			"alias.test":  slices.Concat(valid, oneRecord("CNAME", "b.test")),
		} {
			hosts := map[string][]Record{name: records, "git.a.test": valid}
			_, openErr := Open(Config{Network: n.Host("other"), Routes: srv.Routes(), Hosts: hosts})

			for _, err := range []error{openErr, srv.SetHosts(hosts)} {
				field, ok := errors.AsType[*clusterparts.FieldError](err)
				if !ok || field.Path != fmt.Sprintf("Hosts[%q]", name) {
					t.Errorf("%q: %v", name, err)
				}
			}
		}

		if srv.SetHosts(map[string][]Record{"a.test": valid, "A.test.": valid}) == nil {
			t.Error("a name in two spellings is accepted")
		}
		wantAnswer(t, n, "client", "git.a.test. A", "NOERROR 10.0.0.7")
	})
}
