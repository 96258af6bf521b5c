package dns

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	mdns "github.com/miekg/dns"
)

// repeated matches placeholders such as "{63}", which expand to that many letters.
var repeated = regexp.MustCompile(`\{\d+\}`)

// rfcCases reads testdata/rfc_cases.txt, whose header explains its format: a zone file with cases between its records.
func rfcCases(t *testing.T) (zonefile string, cases [][]string) {
	t.Helper()
	text, err := os.ReadFile("testdata/rfc_cases.txt")
	if err != nil {
		t.Fatal(err)
	}

	all := repeated.ReplaceAllStringFunc(string(text), func(s string) string {
		n, _ := strconv.Atoi(s[1 : len(s)-1])
		return strings.Repeat("a", n)
	})

	for line := range strings.Lines(all) {
		if columns := strings.Split(line, "|"); len(columns) == 1 || line[0] == ';' {
			zonefile += line
		} else {
			for i := range columns {
				columns[i] = strings.TrimSpace(columns[i])
			}
			cases = append(cases, columns)
		}
	}

	if len(cases) < 190 {
		t.Fatalf("only %d cases", len(cases))
	}

	return zonefile, cases
}

// The server answers each case of testdata/rfc_cases.txt as its RFC requires.
func TestRFCs(t *testing.T) {
	zonefile, cases := rfcCases(t)
	plain := newZone(t, ZoneConfig{Origin: "test.", TTL: 30 * time.Second})
	if err := plain.Load(strings.NewReader(zonefile)); err != nil {
		t.Fatal(err)
	}

	cluster := webZone(t)
	alias := clusterparts.Service{Namespace: "shop", Name: "alias", ExternalName: "Host.test"}
	for _, s := range []clusterparts.Service{headlessService(8), alias} {
		if err := cluster.SetService(s); err != nil {
			t.Fatal(err)
		}
	}

	for _, r := range [][3]string{
		{"*.9.0.10.in-addr.arpa.", "PTR", "any.test."},
		{"8.0.0.10.in-addr.arpa.", "CNAME", "8.0-8.0.0.10.in-addr.arpa."},
		{"8.0-8.0.0.10.in-addr.arpa.", "PTR", "eight.test."},
		{"9.0.0.10.in-addr.arpa.", "CNAME", "nothing"},
		{"b.a.web.shop.svc", "A", "10.0.0.1"},
	} {
		if err := cluster.Set(r[0], Record{Type: r[1], Data: r[2]}); err != nil {
			t.Fatal(err)
		}
	}

	srv := serveZones(t, plain, cluster)
	for _, c := range cases {
		t.Run(c[0], func(t *testing.T) {
			if lines, load := strings.CutPrefix(c[1], "refused "); load {
				err := newZone(t, ZoneConfig{Origin: "test."}).Load(strings.NewReader(strings.ReplaceAll(lines, " + ",
					"\n")))
				if err == nil {
					t.Error("was loaded")
				}
				return
			}

			request, network := rfcRequest(t, c[1])
			conn, err := mdns.DialTimeout(network, srv.Addr().String(), 10*time.Second)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()

			conn.SetDeadline(time.Now().Add(10 * time.Second))
			reply := make([]byte, 65535)
			if _, err := conn.Write(request); err != nil {
				t.Fatal(err)
			}

			n, err := conn.Read(reply)
			if err != nil || n < headerLen {
				t.Fatal(n, err)
			}

			reply = reply[:n]
			if string(reply[:2]) != string(request[:2]) || reply[2]&0xf8 != request[2]&0x78|0x80 || reply[5] > 1 {
				t.Fatalf("%x is no answer to %x", reply, request)
			}

			var m mdns.Msg
			if err := m.Unpack(reply); err != nil {
				t.Fatalf("%x: %v", reply, err)
			}
			if n := questionEnd(reply); string(reply[headerLen:n]) != string(request[headerLen:min(n, len(request))]) {
				t.Errorf("the question came back as %q", reply[headerLen:n])
			}

			sections := rfcReply(&m)
			for i, got := range sections {
				want := ""
				if i+2 < len(c) {
					want = c[i+2]
				}
				if got != want && want != "*" && want != fmt.Sprint("#", strings.Count(got, ", ")+1) {
					t.Errorf("%s: %q, want %q", []string{"header", "answer", "authority", "additional"}[i], got, want)
				}
			}
		})
	}
}

// headerBits are the flags in the second 16-bit word of the header.
var headerBits = map[string]uint16{
	"aa": flagAuthoritative,
	"tc": flagTruncated,
	"rd": flagRecursion,
	"ra": flagAvailable,
	"z":  1 << 6,
	"ad": flagAuthentic,
	"cd": flagChecking,
}

// rfcRequest encodes the request of a case.
func rfcRequest(t *testing.T, text string) (request []byte, network string) {
	t.Helper()
	network = "udp"

	request = []byte{0x12, 0x34, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0}
	words := strings.Fields(text)
	switch name, err := strconv.Unquote(words[0]); {
	case words[0] == "-":
		request[5] = 0
	case err == nil:
		request = append(request, name...)
	default:
		wire := make([]byte, 300)
		n, err := mdns.PackDomainName(words[0], wire, 0, nil, false)
		if err != nil {
			t.Fatal(err)
		}
		request = append(request, wire[:n]...)
	}

	if request[5] == 1 && len(words) > 1 {
		qtype, ok := mdns.StringToType[words[1]]
		if n, err := strconv.Atoi(strings.TrimPrefix(words[1], "TYPE")); err == nil {
			qtype, ok = uint16(n), true
		}
		if !ok {
			t.Fatalf("no type: %s", words[1])
		}
		request = append(request, byte(qtype>>8), byte(qtype), 0, classIN)
		words = words[1:]
	}

	flags, opt := uint16(0), 0
	for _, w := range words[1:] {
		key, value, _ := strings.Cut(w, "=")
		n, _ := strconv.Atoi(value)
		octets, _ := hex.DecodeString(value)
		switch key {
		case "tcp":
			network = "tcp"
		case "rcode":
			flags |= uint16(n)
		case "opcode":
			flags |= uint16(n) << 11
		case "class":
			binary.BigEndian.PutUint16(request[len(request)-2:], uint16(n))
		case "count": // of questions, answers, authority and additional records
			copy(request[4:], octets)
		case "edns": // an OPT record, which the following options modify
			opt = len(request)
			request = append(request, 0, 0, typeOPT, byte(n>>8), byte(n), 0, 0, 0, 0, 0, 0)
			request[11]++
		case "version":
			request[opt+6] = byte(n)
		case "extended":
			request[opt+5] = byte(n)
		case "flags":
			copy(request[opt+7:], octets)
		case "option":
			request = append(request, octets...)
			binary.BigEndian.PutUint16(request[opt+9:], uint16(len(request)-opt-optLen))
		case "octets":
			request = append(request, octets...)
		default:
			if headerBits[w] == 0 {
				t.Fatalf("what is %q?", w)
			}
			flags |= headerBits[w]
		}
	}

	binary.BigEndian.PutUint16(request[2:], flags)
	return request, network
}

// rfcReply formats a reply's header and sections in the notation of the cases.
func rfcReply(m *mdns.Msg) (text [4]string) {
	text[0] = mdns.RcodeToString[m.Rcode]
	for _, b := range []struct {
		name string
		set  bool
	}{
		{"aa", m.Authoritative}, {"tc", m.Truncated}, {"rd", m.RecursionDesired}, {"ra", m.RecursionAvailable},
		{"z", m.Zero},
		{"ad", m.AuthenticatedData}, {"cd", m.CheckingDisabled},
	} {
		if b.set {
			text[0] += " " + b.name
		}
	}

	for i, section := range [][]mdns.RR{m.Answer, m.Ns, m.Extra} {
		var all []string
		for _, rr := range section {
			h := rr.Header()
			data := strings.TrimPrefix(rr.String(), h.String())
			switch rr := rr.(type) {
			case *mdns.OPT:
				text[0] += fmt.Sprint(" edns=", rr.UDPSize())
				if rr.Do() {
					text[0] += " do"
				}
				if h.Ttl&0xff7fff != 0 || len(rr.Option) > 0 {
					text[0] += fmt.Sprintf(" with %v", rr)
				}
				continue
			case *mdns.SOA:
				data = fmt.Sprint(rr.Minttl)
			case *mdns.RFC3597:
				data = fmt.Sprintf(`\# %d %s`, len(rr.Rdata)/2, rr.Rdata)
			case *mdns.SRV:
				if int(h.Rdlength) != mdns.Len(rr)-mdns.Len(&mdns.NULL{Hdr: *h}) {
					data += " compressed"
				}
			}

			all = append(all, fmt.Sprintf("%s %d %v %s", h.Name, h.Ttl, mdns.Type(h.Rrtype), data))
		}

		text[i+1] = strings.Join(all, ", ")
	}

	return text
}

// startFakeUpstream starts an upstream on a separate host that calls answer for each query.
func startFakeUpstream(
	t *testing.T, n *memnet.Net, answer func(q *mdns.Msg, from net.Addr),
) (net.PacketConn, netip.AddrPort) {
	t.Helper()
	pc, err := n.Host("up").ListenPacket(t.Context(), "udp", ":53")
	if err != nil {
		t.Fatal(err)
	}

	done := make(chan struct{})
	t.Cleanup(func() { pc.Close(); <-done })

	go func() {
		defer close(done)
		buf := make([]byte, 4096)
		for {
			size, from, err := pc.ReadFrom(buf)
			if err != nil {
				return
			}
			q := new(mdns.Msg)
			if err := q.Unpack(buf[:size]); err != nil {
				t.Error(err)
			}
			answer(q, from)
		}
	}()

	return pc, netip.AddrPortFrom(n.Host("up").Addr(), 53)
}

// upstreamReply builds a reply to q from an rcode and records in zone file syntax, separated by semicolons. SOA and NS
// records go into the authority section.
func upstreamReply(t *testing.T, q *mdns.Msg, text string) []byte {
	t.Helper()
	parts := strings.Split(text, "; ")

	m := new(mdns.Msg).SetRcode(q, mdns.StringToRcode[parts[0]])
	m.Authoritative = true
	for _, part := range parts[1:] {
		rr, err := mdns.NewRR(part)
		if err != nil {
			t.Fatal(err)
		}
		if rr.Header().Rrtype == mdns.TypeSOA || rr.Header().Rrtype == mdns.TypeNS {
			m.Ns = append(m.Ns, rr)
		} else {
			m.Answer = append(m.Answer, rr)
		}
	}

	out, err := m.Pack()
	if err != nil {
		t.Fatal(err)
	}

	return out
}

// Which answers a forwarder caches, and for how long. Each case repeats a query after the upstream has changed its
// answer or gone silent.
func TestRFCsOnCaching(t *testing.T) {
	const (
		a, b   = "NOERROR; x.up. 60 A 192.0.2.1", "NOERROR; x.up. 60 A 192.0.2.2"
		soa    = "; up. 600 SOA a. b. 1 2 3 4 30"
		second = "NOERROR rd ra|x.up. 60 A 192.0.2.2||"
	)

	for _, c := range []struct {
		name, first string
		wait        time.Duration
		then, want  string
	}{
		{"1035 3.2.1 as long as it may be kept", a, 59 * time.Second, b, "NOERROR rd ra|x.up. 1 A 192.0.2.1||"},
		{"1035 3.2.1 no longer", a, 60 * time.Second, b, second},
		{"1035 3.2.1 no time at all", "NOERROR; x.up. 0 A 192.0.2.1", 0, b, second},
		{"2181 5.2 the least TTL of a set", "NOERROR; x.up. 60 A 192.0.2.1; x.up. 40 A 192.0.2.3", 0, b, "NOERROR rd ra|x.up. 40 A 192.0.2.1, x.up. 40 A 192.0.2.3||"},
		{"2308 5 no such name, for the SOA's last field", "NXDOMAIN" + soa, 29 * time.Second, b, "NXDOMAIN rd ra||up. 1 SOA 30|"},
		{"2308 5 no longer", "NXDOMAIN" + soa, 30 * time.Second, b, second},
		{"2308 5 nor longer than the SOA", "NXDOMAIN; up. 10 SOA a. b. 1 2 3 4 30", 10 * time.Second, b, second},
		{"2308 5 no such type", "NOERROR" + soa, 29 * time.Second, b, "NOERROR rd ra||up. 1 SOA 30|"},
		{"2308 5 no such type, no longer", "NOERROR" + soa, 30 * time.Second, b, second},
		{"2308 5 an alias of nothing", "NXDOMAIN; x.up. 20 CNAME y.up." + soa, 19 * time.Second, b, "NXDOMAIN rd ra|x.up. 1 CNAME y.up.|up. 1 SOA 30|"},
		{"2308 5 no such name, without SOA", "NXDOMAIN", 0, b, second},
		{"2308 5 no such type, without SOA", "NOERROR", 0, b, second},
		{"2308 2.2 a referral denies nothing", "NOERROR; up. 60 NS ns.up.", 0, b, second},
		{"2308 7.1 a failure, not for 5 minutes", "SERVFAIL", 5 * time.Minute, b, second},
		{"8767 4 the top bit of a TTL is no sign", "NOERROR; x.up. 2147483648 A 192.0.2.1", time.Minute, b, "NOERROR rd ra|x.up. 3540 A 192.0.2.1||"},
		{"8767 5 stale, where nobody answers", a, time.Hour, "", "NOERROR rd ra|x.up. 30 A 192.0.2.1||"},
		{"8767 5 stale, where there is a fault", a, time.Hour, "SERVFAIL", "NOERROR rd ra|x.up. 30 A 192.0.2.1||"},
		{"8767 5 stale, where the upstream refuses", a, time.Hour, "REFUSED", "NOERROR rd ra|x.up. 30 A 192.0.2.1||"},
		{"8767 5 a stale denial", "NXDOMAIN" + soa, time.Hour, "", "NXDOMAIN rd ra||up. 30 SOA 30|"},
		{"8767 5 new before stale", a, time.Hour, b, second},
		{"8767 5 what is gone is gone", a, time.Hour, "NXDOMAIN" + soa, "NXDOMAIN rd ra||up. 30 SOA 30|"},
		{"8767 5 not for ever", a, 2 * time.Hour, "", "SERVFAIL rd ra|||"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := memnet.New(memnet.Config{Seed: 1})
				defer n.Close()

				var pc net.PacketConn
				now := c.first
				pc, up := startFakeUpstream(t, n, func(q *mdns.Msg, from net.Addr) {
					if now != "" {
						pc.WriteTo(upstreamReply(t, q, now), from)
					}
				})

				srv := serveInMemory(t, n, Config{
					Recursion: hostPrefix(n.Host("client")),
					Routes:    map[string]Source{".": startForwarder(t, n, up)},
				})
				defer srv.Close()

				askFrom(t, n, "client", questionA("x.up."))
				synctest.Wait()
				time.Sleep(c.wait)
				now = c.then

				var m *mdns.Msg
				for range 12 { // a client waits for a second, and asks again
					m = askFrom(t, n, "client", questionA("x.up."))
					if m != nil {
						break
					}

					// The forwarder gives up after whole seconds. At the client's deadline, its answer may be too late.
					time.Sleep(time.Millisecond)
				}

				if m == nil {
					t.Fatal("no answer")
				}

				text := rfcReply(m)
				if got := strings.Join(text[:], "|"); got != c.want {
					t.Errorf("%q, want %q", got, c.want)
				}
			})
		})
	}
}

// RFC 5452, section 9.1: a reply must match its query. Each forged reply arrives before the genuine one.
func TestRFCsOnForgeries(t *testing.T) {
	for name, forgery := range map[string]struct {
		change func(*mdns.Msg)
		from   string // default "up:53"
		to     int    // offset added to the destination port
	}{
		"another ID":        {change: func(m *mdns.Msg) { m.Id++ }},
		"half of the ID":    {change: func(m *mdns.Msg) { m.Id ^= 0xff00 }},
		"another name":      {change: func(m *mdns.Msg) { m.Question[0].Name = "y.up." }},
		"a name below":      {change: func(m *mdns.Msg) { m.Question[0].Name = "x.x.up." }},
		"a name above":      {change: func(m *mdns.Msg) { m.Question[0].Name = "up." }},
		"another type":      {change: func(m *mdns.Msg) { m.Question[0].Qtype = mdns.TypeAAAA }},
		"another class":     {change: func(m *mdns.Msg) { m.Question[0].Qclass = mdns.ClassCHAOS }},
		"no question":       {change: func(m *mdns.Msg) { m.Question = nil }},
		"two questions":     {change: func(m *mdns.Msg) { m.Question = append(m.Question, m.Question[0]) }},
		"a question":        {change: func(m *mdns.Msg) { m.Response = false }},
		"another opcode":    {change: func(m *mdns.Msg) { m.Opcode = mdns.OpcodeNotify }},
		"from another host": {from: "forger:53"},
		"from another port": {from: "up:5353"},
		"to another port":   {to: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := memnet.New(memnet.Config{Seed: 1})
				defer n.Close()

				var pc net.PacketConn
				pc, up := startFakeUpstream(t, n, func(q *mdns.Msg, from net.Addr) {
					m, source, to := new(mdns.Msg), pc, *from.(*net.UDPAddr)
					err := m.Unpack(upstreamReply(t, q, "NOERROR; x.up. 60 A 203.0.113.66"))
					if forgery.change != nil {
						forgery.change(m)
					}

					if host, port, other := strings.Cut(forgery.from, ":"); other {
						source, err = n.Host(host).ListenPacket(t.Context(), "udp", ":"+port)
						if err != nil {
							t.Error(err)
							return
						}
						defer source.Close()
					}

					lie, packed := m.Pack()
					to.Port += forgery.to
					if _, sent := source.WriteTo(lie, &to); errors.Join(err, packed, sent) != nil {
						t.Error(err, packed, sent)
					}

					time.Sleep(time.Millisecond)
					pc.WriteTo(upstreamReply(t, q, "NOERROR; x.up. 60 A 192.0.2.1"), from)
				})

				srv := serveInMemory(t, n, Config{
					Recursion: hostPrefix(n.Host("client")),
					Routes:    map[string]Source{".": startForwarder(t, n, up)},
				})
				defer srv.Close()

				for range 2 { // the cache is not poisoned either
					m := askFrom(t, n, "client", questionA("x.up."))
					if m == nil || rfcReply(m)[1] != "x.up. 60 A 192.0.2.1" {
						t.Errorf("%v", m)
					}
				}
			})
		})
	}
}

// Each case is a script for a TCP connection. ask=1 sends a query with ID 1, and ask=1+2 sends two at once. slow=1
// sends a query that takes the server half a second, and drip=1 sends one byte by byte. get=1 expects the reply with ID
// 1, and end expects the connection to close.
func TestRFCsOnTCP(t *testing.T) {
	for name, script := range map[string]string{
		"1035 4.2.2 a length comes first":             "ask=1 get=1",
		"7766 6.2.1 a connection is for many":         "ask=1 get=1 wait=9s ask=2 get=2 wait=9s ask=3 get=3",
		"7766 6.2.1.1 without waiting":                "ask=1 ask=2 ask=3 get=1 get=2 get=3",
		"7766 6.2.1.1 in one segment":                 "ask=1+2+3 get=1 get=2 get=3",
		"7766 6.2.1.1 behind a slow one":              "slow=1 ask=2 get=2 get=1",
		"7766 6.2.3 quiet for too long":               "ask=1 get=1 wait=11s end",
		"7766 6.2.3 quiet from the first":             "wait=11s end",
		"7766 3 not idle while an answer is owed":     "wait=9800ms slow=1 get=1 ask=2 get=2",
		"7766 6.2.4 half closed":                      "ask=1 slow=2 fin get=1 get=2 end",
		"7766 8 in many segments":                     "drip=1 get=1",
		"7766 8 half a length":                        "octets=00 wait=11s end",
		"7766 8 half a message":                       "octets=0020abcd wait=11s end",
		"7766 8 nothing of a message":                 "octets=0000 end",
		"8906 3 an answer also to what is unreadable": "octets=000c000900000001000000000000 get=9 ask=2 get=2",
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := memnet.New(memnet.Config{Seed: 1})
				defer n.Close()

				srv := serveInMemory(t, n, Config{
					Recursion: hostPrefix(n.Host("client")),
					Routes:    map[string]Source{"cluster.local": webZone(t), ".": &slowSource{records: 1}},
				})
				defer srv.Close()

				c, err := n.Host("client").DialContext(t.Context(), "tcp", "server:53")
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()

				replies, reply := mdns.Conn{Conn: c}, make([]byte, 512)
				for step := range strings.FieldsSeq(script) {
					c.SetReadDeadline(time.Now().Add(time.Second))
					verb, value, _ := strings.Cut(step, "=")
					octets, _ := hex.DecodeString(value)
					switch verb {
					case "ask", "slow", "drip":
						octets = nil
						for id := range strings.SplitSeq(value, "+") {
							name := map[string]string{"slow": "www.example.com."}[verb]
							if name == "" {
								name = webName
							}
							q, _ := rfcRequest(t, name+" A")
							q[0], q[1] = 0, id[0]-'0'
							octets = append(append(octets, 0, byte(len(q))), q...)
						}

						for verb == "drip" && len(octets) > 1 {
							c.Write(octets[:1])
							time.Sleep(time.Millisecond)
							octets = octets[1:]
						}

						c.Write(octets)
					case "octets":
						c.Write(octets)
					case "wait":
						d, _ := time.ParseDuration(value)
						time.Sleep(d)
					case "fin":
						c.(interface{ CloseWrite() error }).CloseWrite()
					case "end":
						if n, err := replies.Read(reply); !errors.Is(err, io.EOF) {
							t.Errorf("%s: %x %v", step, reply[:n], err)
						}
					case "get":
						if n, err := replies.Read(reply); err != nil || reply[1] != value[0]-'0' {
							t.Fatalf("%s: %x %v", step, reply[:n], err)
						}
					}
				}
			})
		})
	}
}
