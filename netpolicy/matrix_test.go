package netpolicy

import (
	"encoding/json"
	"encoding/xml"
	"errors"
	"io"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// The matrix and its JSON form agree with Allowed. An iteration takes about 1 ms.
func TestMatrixAgainstAllowed(t *testing.T) {
	flows := []Flow{}
	for _, proto := range []clusterparts.Protocol{clusterparts.TCP, clusterparts.UDP, clusterparts.SCTP, "ICMP"} {
		for _, port := range []uint16{1, 52, 53, 54, 80, 81, 100, 65535} {
			flows = append(flows, Flow{Dst: netip.AddrPortFrom(netip.Addr{}, port), Proto: proto})
		}
	}

	for seed := range scale.Seeds(t, 300) {
		g := newGenerator(seed)
		w, o := g.world(), g.objects()
		p := policiesWithNames(t, w, o, g.resolved())
		m := p.Matrix()

		text, err := json.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}

		var table struct {
			Groups []struct{ Pods, Addresses []string }
			Flows  []struct {
				From, To []int
				Ports    []string
				Family   int
			}
		}
		if err := json.Unmarshal(text, &table); err != nil {
			t.Fatal(err)
		}

		group := func(a netip.Addr) int {
			return slices.IndexFunc(m.Groups, testEnd{p.podKeyAt(a), a}.isIn)
		}

		for range 50 {
			f := g.flow()
			if f.Src.Addr().Is4() != f.Dst.Addr().Is4() ||
				p.podKeyAt(f.Src.Addr()) == "" && p.podKeyAt(f.Dst.Addr()) == "" || f.Src.Addr() == f.Dst.Addr() {
				continue
			}

			from, to := group(f.Src.Addr()), group(f.Dst.Addr())
			if k := p.podKeyAt(f.Src.Addr()); k != "" && !slices.Contains(table.Groups[from].Pods, k) {
				t.Fatalf("seed %d: %s is not in %v", seed, k, table.Groups[from])
			}

			c := m.buildCells()
			says := c.texts[c.rowTexts(from)[to]]

			allowed, family := 0, 4
			if f.Src.Addr().Is6() {
				family = 6
			}

			for _, x := range flows {
				d := p.Allowed(Flow{Src: f.Src, Dst: netip.AddrPortFrom(f.Dst.Addr(), x.Dst.Port()), Proto: x.Proto})
				if d.Ingress.Why == LocalNode {
					allowed = -1000
				}
				if d.Allow {
					allowed++
				}

				found := 0
				for i, s := range table.Flows {
					if slices.Contains(s.From, from) && slices.Contains(s.To, to) && m.Flows[i].describePorts() != "" &&
						m.Flows[i].containsFlow(testEnd{p.podKeyAt(f.Src.Addr()), f.Src.Addr()},
							testEnd{p.podKeyAt(f.Dst.Addr()), f.Dst.Addr()}, family == 6, x.Proto, x.Dst.Port()) {
						found++
					}
				}

				if allowed >= 0 && (found == 1) != d.Allow {
					t.Fatalf("seed %d: %v %v: allowed %v, in %d sets of\n%s\n%s",
						seed, f, x, d.Allow, found, text, describeInput(w, o))
				}
			}

			if allowed >= 0 && (allowed == 0 && says == "every port" || allowed == len(flows) && says == "no port" ||
				allowed > 0 && says == "no port" || allowed < len(flows) && says == "every port") {
				t.Fatalf("seed %d: %v: %d of %d flows allowed, the table says %q\n%s\n%s",
					seed, f, allowed, len(flows), says, m, describeInput(w, o))
			}
		}
	}
}

func TestMatrix(t *testing.T) {
	db, web := clusterparts.Labels{"app": "db"}, clusterparts.Labels{"app": "web"}
	pod := func(name string, l clusterparts.Labels, addrs ...string) clusterparts.Pod {
		p := clusterparts.Pod{Namespace: "shop", Name: name, Labels: l}
		for _, a := range addrs {
			p.Addrs = append(p.Addrs, netip.MustParseAddr(a))
		}
		return p
	}

	p := mustNew(t, World{Pods: []clusterparts.Pod{
		pod("db", db, "10.0.0.1", "fd00::1"),
		pod("web-0", web, "10.0.0.2", "fd00::2"),
		pod("web-1", web, "10.0.0.3", "fd00::3"),
		pod("cron", nil, "10.0.0.4", "10.0.0.5"),
		pod("new", nil),
	}}, NetworkPolicy{Namespace: "shop", Name: "db", PodSelector: mustSelector(t, "app=db"), Ingress: []Rule{
		{Peers: []Peer{{Pods: mustSelector(t, "app=web")}}, Ports: []Port{{Port: 5432}}},
		{Peers: []Peer{{Block: &Block{CIDR: netip.MustParsePrefix("10.0.0.2/31")}}}, Ports: []Port{{Protocol: clusterparts.UDP}}},
	}})

	const want = `  1 2 3 4 5
1 + - + + +  shop/cron, shop/cron (10.0.0.5)
2 + . + + +  shop/db
3 + a + + +  shop/web-0, shop/web-1
4 + - + . .  all addresses but 10.0.0.2/31
5 + b + . .  10.0.0.2/31

- no port
+ every port
. not for policies to say
a 5432/TCP, UDP (IPv4); 5432/TCP (IPv6)
b UDP
`

	m := p.Matrix()
	if m.String() != want {
		t.Errorf("got\n%s", m)
	}

	svg := xml.NewDecoder(strings.NewReader(m.SVG()))
	for {
		if _, err := svg.Token(); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
	}
}

// Zero values print as empty and do not panic.
func TestEmptyReview(t *testing.T) {
	var m Matrix
	if s := (Flows{}).String() + m.String() + m.SVG(); !strings.HasPrefix(s, " > : ") {
		t.Errorf("said %q", s)
	}
	if b, err := json.Marshal([]any{Flows{}, &m}); err != nil {
		t.Errorf("%s, %v", b, err)
	}
	if opened, closed := Diff(nil, nil); opened != nil || closed != nil {
		t.Errorf("between nothing and nothing: %v, %v", opened, closed)
	}
}
