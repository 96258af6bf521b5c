package gateway_test

import (
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// proxyHeaderV2 takes the version and command, the family and transport, and what follows the length.
func proxyHeaderV2(command, family byte, rest string) string {
	return string(binary.BigEndian.AppendUint16(append([]byte("\r\n\r\n\x00\r\nQUIT\n"), command, family),
		uint16(len(rest)))) + rest
}

const (
	proxyHeaderV1 = "PROXY TCP4 192.0.2.1 192.0.2.2 1000 443\r\n"
	proxyAddrsV4  = "\xc0\x00\x02\x01\xc0\x00\x02\x02\x03\xe8\x01\xbb"
)

var proxyAddrsV6 = string(netip.MustParseAddr("2001:db8::1").AsSlice()) +
	string(netip.MustParseAddr("2001:db8::2").AsSlice()) + "\x03\xe8\x01\xbb"

// proxyHeaders has the client that each stands for: "peer" if it names none, and empty if it is invalid.
var proxyHeaders = map[string]string{
	proxyHeaderV1: "192.0.2.1",
	"PROXY TCP6 2001:db8::1 2001:db8::2 1000 443\r\n": "2001:db8::1",
	"PROXY UNKNOWN\r\n":                     "peer",
	proxyHeaderV2(0x21, 0x11, proxyAddrsV4): "192.0.2.1",
	proxyHeaderV2(0x21, 0x21, proxyAddrsV6): "2001:db8::1",
	proxyHeaderV2(0x21, 0x11, proxyAddrsV4+"\xe0\x03\xe8"+strings.Repeat("x", 1000)): "192.0.2.1",
	proxyHeaderV2(0x20, 0x00, ""):           "peer",
	proxyHeaderV2(0x20, 0x11, proxyAddrsV4): "peer",

	"": "",
	"PROXY TCP4 192.0.2.1 192.0.2.2 1000 443\n":     "",
	"PROXY TCP4 192.0.2.1 192.0.2.2 1000 65536\r\n": "",
	"PROXY TCP4 shop.test 192.0.2.2 1000 443\r\n":   "",
	"PROXY " + strings.Repeat("x", 200) + "\r\n":    "",
	proxyHeaderV2(0x31, 0x11, proxyAddrsV4):         "",
	proxyHeaderV2(0x21, 0x21, proxyAddrsV4):         "",
}

func (l *lab) trustClientAsProxy() gateway.Config {
	return gateway.Config{TrustedProxies: []netip.Prefix{netip.PrefixFrom(l.net.Host("client").Addr(), 32)}}
}

func TestPROXYProtocolNamesTheClient(t *testing.T) {
	inLab(t, func(l *lab) {
		secure := httpsOn443("", newTestAuthority("ca").serverFor("a.test"))
		secure.ProxyProtocol = true
		l.open(l.trustClientAsProxy(), gateway.Spec{
			Listeners: []gateway.Listener{{Addr: ":80", ProxyProtocol: true}, secure},
			Routes: []gateway.Route{
				{Name: "all", Backends: to(l.startBackend("a", func(w http.ResponseWriter, r *http.Request) {
					io.WriteString(w, strings.ReplaceAll(r.Header.Get("X-Forwarded-For"),
						l.net.Host("client").Addr().String(), "peer"))
				}))},
			},
		})

		for header, client := range proxyHeaders {
			inPieces := l.dialWire("80")
			for i := range min(len(header), 60) {
				inPieces.say(header[i : i+1])
				time.Sleep(time.Millisecond)
			}

			for how, got := range map[string]reply{
				"at once":   l.dialWire("80").say(header + plainGet).hearReply(),
				"in pieces": inPieces.say(header[min(len(header), 60):] + plainGet).hearReply(),
				"with TLS":  newWire(tls.Client(l.dialWire("443").say(header).Conn, &tls.Config{InsecureSkipVerify: true})).askHost("a.test"),
			} {
				if got.StatusCode == 0 {
					got.text = ""
				}
				expect(l, fmt.Sprintf("client of %.50q %s", header, how), got.text, client)
			}
		}

		forged := l.dialWire("80").say(proxyHeaderV1 + "GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 10.0.0.1\r\n\r\n")
		expect(l, "the client's own claim", forged.hearReply().text, "192.0.2.1")
		stranger := newWire(must(l.dial("stranger", "80")))
		expect(l, "a peer that is not trusted", stranger.say(proxyHeaderV1+plainGet).hearAll(), "")
	})
}

// relayWithPROXY opens a TCP listener that reads a PROXY header, to a backend that echoes the one that the gateway
// sends.
func (l *lab) relayWithPROXY(version int) {
	spec := tcpOn5432(gateway.StreamRoute{Backends: to(l.startWireBackend("echo", echoWire)), ProxyProtocol: version})
	spec.Listeners[0].ProxyProtocol = true
	l.open(l.trustClientAsProxy(), spec)
}

func TestPROXYProtocolIsSentToBackends(t *testing.T) {
	headers := [][2]string{
		{proxyHeaderV1, proxyHeaderV2(0x21, 0x11, proxyAddrsV4)},
		{"PROXY TCP6 2001:db8::1 2001:db8::2 1000 443\r\n", proxyHeaderV2(0x21, 0x21, proxyAddrsV6)},
	}
	for version := 1; version <= 2; version++ {
		inLab(t, func(l *lab) {
			l.relayWithPROXY(version)
			for _, same := range headers {
				for _, header := range same {
					expect(l, "sent", l.dialWire("5432").say(header+"data").closeWrite().hearAll(),
						same[version-1]+"data")
				}
			}
		})
	}
}

// Whatever a proxy sends, a backend that gets a connection gets a valid header first, and then an end of what was sent.
func FuzzPROXYProtocol(f *testing.F) {
	for header := range proxyHeaders {
		f.Add(header + "data")
	}

	f.Add("PROXY TCP6 ::ffff:192.0.2.1 2001:db8::2 1000 443\r\ndata")
	f.Add("PROXY TCP6 2001:db8::2 ::ffff:192.0.2.1 1000 443\r\ndata")
	f.Add("PROXY TCP6 fe80::1%a ::1 1000 443\r\ndata")

	f.Fuzz(func(t *testing.T, text string) {
		inLab(t, func(l *lab) {
			l.relayWithPROXY(1)
			text = text[:min(len(text), 100_000)]

			got := l.dialWire("5432").say(text).closeWrite().hearAll()
			if got == "" {
				expect(l, "failed handshakes", l.settledStats().HandshakesFailed, 1)
				return
			}

			header, rest, _ := strings.Cut(got, "\r\n")
			var family, source, destination string
			var ports [2]uint16

			_, err := fmt.Sscanf(header, "PROXY TCP%s %s %s %d %d",
				&family, &source, &destination, &ports[0], &ports[1])
			if err != nil {
				l.Fatalf("%q: %v", header, err)
			}

			for _, text := range []string{source, destination} {
				addr, err := netip.ParseAddr(text)
				if err != nil || addr.Is4() != (family == "4") || addr.Zone() != "" {
					l.Fatalf("%q has a bad address", header)
				}
			}

			if !strings.HasSuffix(text, rest) || len(text)-len(rest) < len("PROXY UNKNOWN\r\n") {
				l.Fatalf("the backend has got %q", got)
			}
		})
	})
}
