package dns

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	mdns "github.com/miekg/dns"
)

func TestStaticRecords(t *testing.T) {
	z := newZone(t, ZoneConfig{Origin: "corp.test"})
	srv := serveZones(t, z)
	set := func(name string, rr ...Record) {
		t.Helper()
		if err := z.Set(name, rr...); err != nil {
			t.Fatal(err)
		}
	}

	set("api", Record{Type: "A", Data: "10.0.0.7"}, Record{Type: "aaaa", Data: "fd00::7"}, Record{
		Type: "TXT",
		TTL:  time.Minute,
		Data: `"a;b" "c (d)"`,
	})

	set("@", Record{Type: "MX", Data: "10 mail"})
	set("www", Record{Type: "CNAME", Data: "api"})
	set("out.corp.test.", Record{Type: "CNAME", Data: "www.example.com."})

	for _, c := range []struct {
		name, qtype string
		want        []string
	}{
		{"api.corp.test.", "A", []string{"10.0.0.7"}},
		{"API.corp.test.", "AAAA", []string{"fd00::7"}},
		{"api.corp.test.", "TXT", []string{`"a;b" "c (d)"`}},
		{"corp.test.", "MX", []string{"10 mail.corp.test."}},
		{"www.corp.test.", "A", []string{"10.0.0.7", "api.corp.test."}},
		{"out.corp.test.", "A", []string{"www.example.com."}},
	} {
		m := queryUDP(t, srv, c.name, c.qtype)
		if !slices.Equal(answerData(m), c.want) || m.Rcode != mdns.RcodeSuccess {
			t.Errorf("%s %s: %v", c.name, c.qtype, m)
		}
	}

	if m := queryUDP(t, srv, "nothing.corp.test.", "A"); m.Rcode != mdns.RcodeServerFailure {
		t.Errorf("unsynced: %v", m)
	}

	for _, c := range []struct {
		name string
		rr   []Record
	}{
		{"x", []Record{{Type: "A", Data: "10.0.0"}}},
		{"x", []Record{{Type: "NOPE", Data: "1"}}},
		{"x", []Record{{Type: "A", Data: "fd00::1"}}},
		{"x", []Record{{Type: "CNAME", Data: "a"}, {Type: "A", Data: "10.0.0.1"}}},
		{"x", []Record{{Type: "A", Data: "10.0.0.1\nevil A 6.6.6.6"}}},
		{"elsewhere.test.", []Record{{Type: "A", Data: "10.0.0.1"}}},
		{"x", []Record{{Type: "SOA", Data: "a b 1 2 3 4 5"}}},
		{"x", []Record{{Type: "A", TTL: -1, Data: "10.0.0.1"}}},
		{"a..b", []Record{{Type: "A", Data: "10.0.0.1"}}},
		{strings.Repeat("a", 64), []Record{{Type: "A", Data: "10.0.0.1"}}},
		{"x", []Record{{Type: "A", Data: "10.0.0.1"}, {Type: "A", Data: "10.0.0.1"}}},
		{"x", []Record{{Type: "A", Data: "10.0.0.1"}, {Type: "A", Data: "10.0.0.2", TTL: time.Minute}}},
	} {
		var fe *clusterparts.FieldError
		if err := z.Set(c.name, c.rr...); !errors.As(err, &fe) {
			t.Errorf("%s %v: %v", c.name, c.rr, err)
		}
	}

	if n := z.Stats().Static; n != 4 {
		t.Errorf("%d names", n)
	}

	const file = "$ORIGIN corp.test.\n$TTL 60\n@ IN SOA ns.corp.test. root.corp.test. 1 2 3 4 5\nnew IN A 10.0.0.9\n\tIN TXT hello\nb.a IN A 10.0.0.8\n"
	if err := z.Load(strings.NewReader(file)); err != nil {
		t.Fatal(err)
	}
	if got := answerData(queryUDP(t, srv, "new.corp.test.", "A")); !slices.Equal(got, []string{"10.0.0.9"}) {
		t.Errorf("after Load: %v", got)
	}

	for name, rcode := range map[string]int{"api.corp.test.": mdns.RcodeNameError, "a.corp.test.": mdns.RcodeSuccess} {
		if m := queryUDP(t, srv, name, "A"); m.Rcode != rcode {
			t.Errorf("%s after Load: %v", name, m)
		}
	}

	included := filepath.Join(t.TempDir(), "valid.zone")
	if err := os.WriteFile(included, []byte("x IN A 10.0.0.1\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	for _, bad := range []string{
		"x IN A 10.0.0.1\ny IN A nonsense\n",
		"$INCLUDE " + included + "\n",
		"x.elsewhere.test. IN A 10.0.0.1\n",
		"x CH TXT a\n",
		"x 2147483648 IN A 10.0.0.1\n",
	} {
		var fe *clusterparts.FieldError
		if err := z.Load(strings.NewReader(bad)); !errors.As(err, &fe) {
			t.Errorf("%q: %v", bad, err)
		}
	}

	if got := answerData(queryUDP(t, srv, "new.corp.test.", "A")); len(got) != 1 {
		t.Error("a refused file changed something")
	}

	err := errors.Join(z.Set("new", Record{Type: "A", TTL: maxTTL * time.Second, Data: "10.0.0.9"}),
		z.Load(strings.NewReader(
			"$TTL 604800\n@ IN SOA a b (1 604800 86400 2419200 604800)\nnew IN A 10.0.0.9\nb.a IN A 10.0.0.2\n",
		)))
	if err != nil {
		t.Errorf("a week, as in BIND's files: %v", err)
	}

	if err := errors.Join(z.Delete("new"), z.Delete("new"), z.Delete("b.a")); err != nil {
		t.Fatal(err)
	}
	if m := queryUDP(t, srv, "a.corp.test.", "A"); m.Rcode != mdns.RcodeNameError || z.Stats().Static != 0 {
		t.Errorf("after Delete: %v", m)
	}
}

// A wildcard covers the names below its closest encloser (RFC 4592).
func TestWildcards(t *testing.T) {
	z := newZone(t, ZoneConfig{})
	srv := serveZones(t, z)
	if err := errors.Join(
		z.Set("*.wild", Record{Type: "A", Data: "10.0.0.1"}), z.Set("there.wild", Record{Type: "TXT", Data: "x"}),
		z.Set("*.svc", Record{Type: "A", Data: "10.0.0.9"}),
		z.Apply([]clusterparts.Service{webService("10.96.0.1")})); err != nil {
		t.Fatal(err)
	}

	for name, want := range map[string]string{
		"a.wild":           "NOERROR 1",
		"a.b.WILD":         "NOERROR 1",
		"*.wild":           "NOERROR 1",
		"wild":             "NOERROR 0",
		"there.wild":       "NOERROR 0",
		"below.there.wild": "NXDOMAIN 0",
		"other":            "NXDOMAIN 0",
		"web.shop.svc":     "NOERROR 1",
		"other.svc":        "NOERROR 1",
		"no.shop.svc":      "NXDOMAIN 0",
	} {
		m := queryUDP(t, srv, name+".cluster.local.", "A")
		if got := fmt.Sprint(mdns.RcodeToString[m.Rcode], " ", len(m.Answer)); got != want {
			t.Errorf("%s: %s, want %s", name, got, want)
		}
		for _, rr := range m.Answer {
			if rr.Header().Name != name+".cluster.local." {
				t.Errorf("%s: owner %s", name, rr.Header().Name)
			}
		}
	}
}

// Loading static records does not mark a zone as synced while its service watch is unsynced.
func TestLoadAndFollow(t *testing.T) {
	leak.Check(t)
	z := newZone(t, ZoneConfig{})

	r := newTestResponder(z)
	rcode := func() int {
		q, err := new(mdns.Msg).SetQuestion("web.shop.svc.cluster.local.", mdns.TypeA).Pack()
		if err != nil {
			t.Fatal(err)
		}
		return int(r.reply(q, nil, client{})[3] & 0xf)
	}

	if err := z.Load(strings.NewReader("www IN A 10.0.0.1\n")); err != nil {
		t.Fatal(err)
	}
	if got := rcode(); got != mdns.RcodeNameError {
		t.Errorf("loaded, not fed: %s", mdns.RcodeToString[got])
	}

	ctx, cancel := context.WithCancel(t.Context())
	opened, answer := make(chan struct{}), make(chan struct{})
	slow := func(ctx context.Context) iter.Seq2[clusterparts.Event[clusterparts.Service], error] {
		return func(yield func(clusterparts.Event[clusterparts.Service], error) bool) {
			close(opened)
			<-answer
			clusterparts.Of(clusterparts.Service.Key, webService("10.0.0.1"))(ctx)(yield)
		}
	}

	followed := make(chan error)
	go func() { followed <- z.Follow(ctx, slow) }()
	<-opened
	if err := z.Follow(ctx, slow); !errors.Is(err, ErrFollowing) {
		t.Errorf("a second Follow: %v", err)
	}
	if got := rcode(); got != mdns.RcodeServerFailure || z.Stats().Synced {
		t.Errorf("loaded, and its services unsynced: %s", mdns.RcodeToString[got])
	}

	close(answer)
	if err := z.WaitRevision(ctx, 0); err != nil {
		t.Fatal(err)
	}
	if got := rcode(); got != mdns.RcodeSuccess {
		t.Errorf("synced: %s", mdns.RcodeToString[got])
	}

	cancel()
	if err := <-followed; err != nil {
		t.Error(err)
	}
}
