package zones

import (
	"encoding/json"
	"errors"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/aliastest"
	"github.com/clusterparts/clusterparts/internal/testing/goldentest"
)

const sample = `zone       trust  members
external   0      eth0
perimeter  50     dmz* 10.2.0.0/24 fd00:2::/64
bastion    60     10.2.0.9 within:perimeter
shop       60     within:perimeter pods:app in (till,web),!old
internal   100    lan

from      to         action      what
external  perimeter  accept      tcp/443 udp/8000-8100 ping limit:100/s log
external  bastion    accept      tcp/22
external  internal   drop        all log
bastion   internal   accept      tcp icmp gre
internal  any        reject      tcp/25
internal  external   accept      all
internal  external   masquerade  all
external  perimeter  forward     tcp/443 to:10.2.0.5:8443
any       perimeter  forward     udp/443 to:[fd00:2::5]:8443
internal  host       forward     tcp/80 to:10.2.0.1:8080
external  perimeter  forward     tcp/8000-8099 to:10.2.0.5:8000
external  perimeter  forward     tcp/9000-9002 to:[fd00:2::5]:90
host      any        accept      all
`

// The gateways' firewalls. Each gateway sees the other's networks as part of the external network.
const (
	tableA = `
zone       trust  members
external   0      wan
perimeter  50     dmz 10.2.0.0/24 fd00:2::/64
bastion    60     10.2.0.9/32 fd00:2::9/128 within:perimeter
internal   100    lan 10.1.0.0/24 fd00:1::/64
branch     80     10.3.0.0/24 fd00:3::/64 within:external

from       to         action      what
external   perimeter  accept      tcp/80 tcp/8080 ping
external   bastion    accept      tcp/22 log
bastion    internal   accept      tcp/22 ping
internal   perimeter  accept      tcp udp/80
internal   branch     accept      all
branch     internal   accept      udp ping
internal   external   accept      all
perimeter  external   accept      udp/80
internal   external   masquerade  all
host       any        accept      all
internal   host       accept      ping tcp/22
external   perimeter  forward     tcp/8080 to:10.2.0.5:80
external   perimeter  forward     tcp/8080 to:[fd00:2::5]:80
`
	tableB = `
zone      trust  members
external  0      wan
head      50     10.1.0.0/24 fd00:1::/64 within:external
lab       100    lab 10.3.0.0/24 fd00:3::/64

from      to        action  what
head      lab       accept  tcp/22 udp/80
lab       any       accept  all
lab       external  masquerade  all
external  lab       reject  tcp/22
`
)

func mustParse(t testing.TB, text string) *Firewall {
	t.Helper()
	z, err := Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	return z
}

// A firewall prints as the table that it was read from, and is the same however it is written.
func TestTextRoundTrip(t *testing.T) {
	fw := mustParse(t, sample)
	if got := fw.String(); got != sample {
		t.Errorf("printed:\n%s\nread:\n%s", got, sample)
	}

	loose := "# a comment\n\n" + strings.ReplaceAll(strings.ReplaceAll(sample, "  ", "\t"), "eth0", "eth0 # the world")
	again, err := New(fw.Zones(), fw.Rules())
	if err != nil {
		t.Fatal(err)
	}

	data, err := json.Marshal(fw)
	if err != nil {
		t.Fatal(err)
	}

	var read Firewall
	if err := json.Unmarshal(data, &read); err != nil {
		t.Fatalf("%v: %s", err, data)
	}

	for how, got := range map[string]*Firewall{
		"parsed loosely": mustParse(t, loose),
		"made in Go":     again,
		"read from JSON": &read,
	} {
		if !reflect.DeepEqual(got, fw) {
			t.Errorf("%s:\n%s", how, got)
		}
	}

	a, err := New([]Zone{{Name: "a", Interfaces: []string{"a"}, Within: []string{}}}, []Rule{
		{From: "a", To: Host, Action: Accept, Ports: []Port{{First: 80, Last: 80}}},
	})
	if err != nil {
		t.Fatal(err)
	}

	if b := mustParse(t, a.String()); !reflect.DeepEqual(a, b) {
		t.Errorf("%+v is not %+v", a.def, b.def)
	}

	a.Rules()[0].Ports[0].First, a.Zones()[0].Interfaces[0] = 81, "b"
	if got := a.String(); strings.Contains(got, "81") || strings.Contains(got, " b") {
		t.Errorf("changed from outside: %s", got)
	}
}

// All errors in a table are reported together, each with its line and column.
func TestParseErrors(t *testing.T) {
	const head = "zone trust members\na 0 eth0 10.0.0.0/8\nb 50 eth1\npods 50 pods:app=x\nfrom to action what\n"
	for _, c := range []struct{ text, want string }{
		{"", "zones.Firewall: at least one zone is required: without any, all traffic is dropped"},
		{"a 0 eth0\nb 0 eth1", "line 1: expected a table header: zone trust members"},
		{"zone trust members\na", "line 2: trust: is missing"},
		{"zone trust members\na x eth0", `line 2: trust: "x" is not an integer`},
		{"zone trust members\na 0", "line 2: zone: zone a has neither interfaces nor prefixes nor pods"},
		{"zone trust members\na 0 lo", `line 2: members: "lo": the loopback interface belongs to host`},
		{"zone trust members\na 0 an-interface-with-a-long-name", `line 2: members: "an-interface-with-a-long-name": must be the name of an interface, or the beginning of one and '*'`},
		{"zone trust members\na 0 10.0.0.1/8", "line 2: members: 10.0.0.1/8 has bits after the prefix length; 10.0.0.0/8 is meant"},
		{"zone trust members\na 0 10.0.0.0/33", `line 2: members: "10.0.0.0/33" is not a prefix such as 10.0.0.0/8 or 2001:db8::/64`},
		{"zone trust members\na 0 pods:a=b=c", "line 2: members: "},
		{"zone trust members\na 0 eth0 within:b", `line 2: members: "b" is not another zone with interfaces`},
		{"zone trust members\nhost 0 eth0", "line 2: zone: host is a reserved name"},
		{"zone trust members\nä 0 eth0", `line 2: zone: "ä": must be 1 to 63 letters, digits, '-' and '_'`},
		{"zone trust members\na 0 eth0\na 0 eth*", "line 3: zone: duplicate zone a\nline 3: members: eth* of zone a and eth0 of zone a are the same interface"},
		{"zone trust members\na 0 eth0 10.0.0.0/8\nb 0 10.0.0.0/8", "line 3: members: 10.0.0.0/8 is in zone b and in zone a"},
		{"zone trust members\na 0 eth0 pods:x=y\nb 0 pods:x=y", "line 3: members: zone b and zone a select the same pods"},
		{head + "a b accept", "line 6: must be from, to, action, what, where what is ports or all"},
		{head + "c d allow all", `line 6: from: there is no zone "c"` + "\n" + `line 6: to: there is no zone "d"` + "\n" + `line 6: action: "allow" is not accept, drop, reject, masquerade or forward`},
		{head + "pods b accept all", "line 6: from: nothing can come from zone pods: it has no interfaces and is not within another zone"},
		{head + "a b accept 80", `line 6: what: "80" is not a supported protocol`},
		{head + "a b accept tcp/0", `line 6: what: "tcp/0" must be written as in tcp/80, udp/8000-8100, tcp, icmp or ping`},
		{head + "a b accept tcp/9-8", "line 6: what: 9-8 is not a port range"},
		{head + "a b accept ping/8", "line 6: what: PING has no ports"},
		{head + "a b accept tcp/80 all", "line 6: what: "},
		{head + "a b accept log", "line 6: what: must begin with ports, or with all instead of them"},
		{head + "a b accept all limit:10", `line 6: what: "limit:10" must be written as in limit:100/s`},
		{head + "a b drop all limit:10/s", "line 6: what: is valid only with accept"},
		{head + "a b accept all to:10.0.0.1:80", "line 6: what: is valid only with forward"},
		{head + "a b masquerade tcp/80", "line 6: action: masquerade takes no ports, and its destination cannot be host"},
		{head + "a b masquerade all log", "line 6: action: masquerade lets nothing through: log and limit belong to a rule with accept"},
		{head + "host a forward tcp/80 to:10.0.0.1:80", "line 6: from: connections from host cannot be forwarded"},
		{head + "b a forward tcp to:10.0.0.1:80", "line 6: what: must be one port or one range of ports"},
		{head + "b a forward tcp/80 tcp/82 to:10.0.0.1:80", "line 6: what: must be one port or one range of ports"},
		{head + "b a forward tcp/8000-8099 to:10.0.0.1:65500", "line 6: what: tcp/8000-8099 would go up to port 65599"},
		{head + "b a forward tcp/81-80 to:10.0.0.1:80", "line 6: what: 81-80 is not a port range"},
		{head + "b a forward tcp/80", "line 6: what: must be an address and a port, such as 10.0.0.1:80 or [2001:db8::1]:80"},
		{head + "a b forward tcp/80 to:10.0.0.1:80", "line 6: to: must be the zone of 10.0.0.1"},
		{head + "b any forward tcp/80 to:10.0.0.1:80", "line 6: to: must be the zone of 10.0.0.1"},
		{head + "b a forward tcp/80 to:10.0.0.1:80\nany a forward tcp/80 to:10.0.0.2:80", "line 7: what: tcp/80 from any goes to 10.0.0.2:80, and tcp/80 from b to 10.0.0.1:80"},
		{head + "b a forward tcp/8000-8099 to:10.0.0.1:80\nb a forward tcp/8099-8100 to:10.0.0.2:80", "line 7: what: tcp/8099-8100 from b goes to 10.0.0.2:80, and tcp/8000-8099 from b to 10.0.0.1:80"},
	} {
		_, err := Parse(c.text)
		if err == nil || !strings.HasPrefix(err.Error(), c.want) ||
			!strings.HasSuffix(c.want, ": ") && err.Error() != c.want {
			t.Errorf("%q:\n%v\nnot\n%s", c.text, err, c.want)
		}
		if !errors.As(err, new(*clusterparts.FieldError)) {
			t.Errorf("%q: %T", c.text, err)
		}
	}

	for _, fine := range []string{ // valid input that resembles the errors above
		"a pods forward tcp/80 to:10.0.0.1:80", "a host forward tcp/80 to:10.0.0.1:80",
		"b a forward tcp/80 to:10.0.0.1:80\nb a forward udp/80 to:10.0.0.2:80\na a forward tcp/80 to:10.0.0.2:80",
		"b a forward tcp/80-90 to:10.0.0.1:65525\nb a forward tcp/79 to:10.0.0.2:80\nb a forward tcp/91-92 to:10.0.0.2:80\nb a forward udp/80-90 to:10.0.0.2:80",
	} {
		mustParse(t, head+fine)
	}
}

// New and JSON name the field.
func TestFieldErrors(t *testing.T) {
	_, err := New([]Zone{
		{Name: "a", Prefixes: []netip.Prefix{{}, netip.MustParsePrefix("::ffff:10.0.0.0/104")}, Within: []string{"a"}},
	},
		[]Rule{{From: "a", To: Host, Action: Accept, Ports: []Port{{}, {Protocol: "X"}}}})

	const want = `zones.Firewall: Zones[0].Prefixes[0]: not an address with a prefix length, such as 10.0.0.0/8 or 2001:db8::/64
zones.Firewall: Zones[0].Prefixes[1]: ::ffff:10.0.0.0/104 is an IPv4-mapped IPv6 prefix
zones.Firewall: Zones[0].Within[0]: "a" is not another zone with interfaces
zones.Firewall: Rules[0].Ports[1]: "X" is not a supported protocol`
	if err == nil || err.Error() != want {
		t.Errorf("%v\nnot\n%s", err, want)
	}

	for data, want := range map[string]string{
		`{"zones":[{"name":"a","interfaces":["a"],"truts":1}]}`:                                                           `zones.Firewall: zones[0].truts: `,
		`{"zones":[{"name":"a","interfaces":["lo"]}]}`:                                                                    `zones.Firewall: zones[0].interfaces[0]: "lo": the loopback interface belongs to host`,
		`{"zones":[{"name":"a","interfaces":["a"]}],"rules":[{"from":"a","to":"host","action":"accept","ports":["80"]}]}`: `zones.Firewall: rules[0].ports[0]`,
		`{}`: `zones.Firewall: zones: at least one zone is required: `,
	} {
		fw := mustParse(t, sample)
		if err := json.Unmarshal([]byte(data), fw); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%s: %v", data, err)
		}
		if fw.String() != sample {
			t.Errorf("%s: half taken:\n%s", data, fw)
		}
	}
}

// A firewall's plan is deterministic. It grows only by elements, one chain per zone and one per limit.
func TestPlan(t *testing.T) {
	const file = "testdata/plan.golden"
	p := mustParse(t, sample).With(clusterparts.Pod{
		Namespace: "n",
		Name:      "till",
		Labels:    clusterparts.Labels{"app": "till"},
		Addrs:     []netip.Addr{netip.MustParseAddr("10.2.0.7")},
	}).Compile("")
	if err := p.table.Validate(); err != nil {
		t.Fatal(err)
	}

	goldentest.Text(t, file, p.String())

	small := mustParse(t, "zone trust members\na 0 eth0").Compile("")
	if a, b := len(small.table.Chains), len(p.table.Chains); b-a != 4+1 {
		t.Errorf("%d chains for one zone, %d for five and a limit", a, b)
	}
}

// Any firewall that Parse accepts has a valid plan and survives printing.
func FuzzParse(f *testing.F) {
	f.Add(sample)
	f.Add(tableA)
	f.Add(tableB)
	f.Add("zone trust members\na -5 eth0 0.0.0.0/0 ::/0 pods:\nfrom to action what\nany any masquerade all\n")

	f.Fuzz(func(t *testing.T, text string) {
		fw, err := Parse(text)
		if err != nil {
			if !errors.As(err, new(*clusterparts.FieldError)) {
				t.Errorf("%T: %v", err, err)
			}
			return
		}

		again, err := Parse(fw.String())
		if err != nil || !reflect.DeepEqual(again, fw) {
			t.Errorf("printed as\n%s\nand then %v:\n%s", fw, err, again)
		}

		data, err := json.Marshal(fw)
		read := new(Firewall)
		if err := errors.Join(err, json.Unmarshal(data, read)); err != nil || !reflect.DeepEqual(read, fw) {
			t.Errorf("in JSON %s: %v", data, err)
		}
		if err := fw.Compile("").table.Validate(); err != nil {
			t.Errorf("%v\n%s", err, fw)
		}

		_ = fw.Explain(Packet{In: "eth0", Out: "lan", Src: netip.MustParseAddr("10.0.0.1")})
	})
}

func TestInputIsCopied(t *testing.T) {
	sample := mustParse(t, "zone trust members\nwan 0 eth0\nshop 50 10.0.0.0/8 within:wan pods:app=shop\n\n"+
		"from to action what\nwan shop accept tcp/80")
	zones, rules := sample.Zones(), sample.Rules()
	fw, err := New(zones, rules)
	if err != nil {
		t.Fatal(err)
	}

	pod := aliastest.Fill(clusterparts.Pod{Namespace: "a", Name: "b"}, 1, clusterparts.Pod.Validate)
	pods := newPodIndex()
	pods.indexPod(pod)

	kept := []any{sample, fw.With(pod), pods}
	if paths := aliastest.Shared(kept, []any{zones, rules, pod}); len(paths) > 0 {
		t.Errorf("shared with the caller: %v", paths)
	}
}
