package gateway_test

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"path"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// tappedBackend keeps the raw bytes of each connection to a backend that answers every request.
type tappedBackend struct {
	mu    sync.Mutex
	conns []*lockedText
}

// serveGuardedBackend opens a gateway that passes on everything but /admin.
func (l *lab) serveGuardedBackend() *tappedBackend {
	tap := &tappedBackend{}
	addr := l.startWireBackend("tapped", func(w *wire) {
		raw := &lockedText{}
		tap.mu.Lock()
		tap.conns = append(tap.conns, raw)
		tap.mu.Unlock()
		w.in = bufio.NewReader(io.TeeReader(w.Conn, raw))
		answerEach("HTTP/1.1 204 No Content\r\n\r\n")(w)
	})

	forbid := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) })
	l.serve(gateway.Route{Name: "admin", Matches: []gateway.Match{{Prefix: "/admin"}}, Handler: forbid}, gateway.Route{
		Name:     "all",
		Backends: to(addr),
	})
	return tap
}

var (
	strictRequestLine = regexp.MustCompile("^[-!#$%&'*+.^_`|~0-9A-Za-z]+ (/[^\\x00-\\x20#\\x7f]*) HTTP/1\\.1$")
	strictHeaderLine  = regexp.MustCompile("^([-!#$%&'*+.^_`|~0-9A-Za-z]+): ([^\\x00-\\x08\\x0a-\\x1f\\x7f]*)$")
	strictHost        = regexp.MustCompile(`^(\[[0-9a-fA-F:.]+\]|[^\x00-\x20:/\\@?#\[\]\x7f]*)(:[0-9]*)?$`)
	strictChunkSize   = regexp.MustCompile(`^[0-9a-f]+$`)
)

// readStrictly parses the backend's bytes by a grammar that leaves no room for a second reading, and fails for anything
// else or for a request that some server would take for /admin. It returns "METHOD host target body" for each complete
// request.
func (tap *tappedBackend) readStrictly(l *lab) (requests []string) {
	l.Helper()
	l.settledStats()
	tap.mu.Lock()
	defer tap.mu.Unlock()

	for _, conn := range tap.conns {
		for rest := conn.String(); rest != ""; {
			request, err := cutStrictRequest(&rest)
			if err == io.ErrUnexpectedEOF { //nolint:errorlint // the gateway has broken an upload off
				break
			} else if err != nil {
				l.Fatalf("%v in %q", err, conn)
			}
			requests = append(requests, request)
		}
	}

	return requests
}

func cutStrictRequest(rest *string) (request string, err error) {
	nextLine := func() (line string) {
		var ok bool
		line, *rest, ok = strings.Cut(*rest, "\r\n")
		if !ok {
			line, err = "", io.ErrUnexpectedEOF
		}
		return line
	}

	nextBytes := func(n int) (text string) {
		if n > len(*rest) {
			n, err = len(*rest), io.ErrUnexpectedEOF
		}
		text, *rest = (*rest)[:n], (*rest)[n:]
		return text
	}

	nextFields := func() (map[string][]string, error) {
		fields := map[string][]string{}
		for line := nextLine(); line != ""; line = nextLine() {
			parts := strictHeaderLine.FindStringSubmatch(line)
			if parts == nil {
				return nil, fmt.Errorf("header %q", line)
			}
			name := strings.ReplaceAll(strings.ToLower(parts[1]), "_", "-")
			fields[name] = append(fields[name], parts[2])
		}

		return fields, err
	}

	first := strictRequestLine.FindStringSubmatch(nextLine())
	if first == nil {
		return "", fmt.Errorf("bad request line")
	}

	rawPath, _, _ := strings.Cut(first[1], "?")
	decoded, _ := url.PathUnescape(rawPath)
	if resolved := path.Clean(strings.ReplaceAll(decoded, `\`, "/")); strings.HasPrefix(resolved+"/", "/admin/") {
		return "", fmt.Errorf("a way to /admin")
	}

	h, fault := nextFields()
	if fault != nil {
		return "", fault
	}

	lengths, encodings := h["content-length"], h["transfer-encoding"]
	if len(h["host"]) != 1 || !strictHost.MatchString(h["host"][0]) || len(lengths)+len(encodings) > 1 ||
		h["http2-settings"] != nil ||
		strings.EqualFold(strings.Join(h["upgrade"], ""), "h2c") {
		return "", fmt.Errorf("ambiguous headers")
	}

	body, size := "", 0
	if lengths != nil {
		fmt.Sscan(lengths[0], &size)
		if fmt.Sprint(size) != lengths[0] {
			return "", fmt.Errorf("bad length")
		}
		body = nextBytes(size)
	}

	for encodings != nil && err == nil {
		line := nextLine()
		if err == nil && (encodings[0] != "chunked" || !strictChunkSize.MatchString(line)) {
			return "", fmt.Errorf("bad chunk")
		}

		fmt.Sscanf(line, "%x", &size)
		if size == 0 {
			if trailer, fault := nextFields(); fault != nil {
				return "", fault
			} else if trailer["content-length"] != nil || trailer["transfer-encoding"] != nil ||
				trailer["host"] != nil {
				return "", fmt.Errorf("ambiguous trailer")
			}
			break
		}

		body += nextBytes(size)
		if nextLine() != "" {
			return "", fmt.Errorf("bad end of a chunk")
		}
	}

	method, _, _ := strings.Cut(first[0], " ")
	return strings.TrimSpace(strings.Join([]string{method, h["host"][0], first[1], body}, " ")), err
}

const (
	postToA   = "POST / HTTP/1.1\r\nHost: a\r\n"
	hiddenGet = "GET /admin HTTP/1.1\r\nHost: a\r\n\r\n"
)

// ambiguousRequests has the statuses that the client gets, and the requests that the backend gets.
var ambiguousRequests = []struct{ name, text, statuses, passed string }{
	{"CL.TE", postToA + "Content-Length: 37\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n" + hiddenGet, "204 403", "POST a /"},
	{"TE.CL", postToA + "Content-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nGET\r\n0\r\n\r\n", "204", "POST a / GET"},
	{"TE.TE twice", postToA + "Transfer-Encoding: chunked\r\nTransfer-Encoding: x\r\n\r\n0\r\n\r\n", "501", ""},
	{"TE.TE list", postToA + "Transfer-Encoding: identity, chunked\r\n\r\n0\r\n\r\n", "501", ""},
	{"TE.TE vertical tab", postToA + "Transfer-Encoding:\vchunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n", "400", ""},
	{"TE.TE space", postToA + "Transfer-Encoding : chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n", "400", ""},
	{"TE.TE underscore", postToA + "Transfer_Encoding: chunked\r\nContent-Length: 1\r\n\r\n0", "204", "POST a / 0"},
	{"TE in HTTP/1.0", "POST / HTTP/1.0\r\nHost: a\r\nTransfer-Encoding: chunked\r\nContent-Length: 1\r\n\r\n0\r\n\r\n", "204", "POST a / 0"},
	{"two lengths", postToA + "Content-Length: 0\r\nContent-Length: 32\r\n\r\n" + hiddenGet, "400", ""},
	{"signed length", postToA + "Content-Length: +1\r\n\r\nx", "400", ""},
	{"padded length", postToA + "Content-Length: 01\r\n\r\nx", "204", "POST a / x"},
	{"length as hop-by-hop", postToA + "Connection: Content-Length\r\nContent-Length: 3\r\n\r\nGET", "204", "POST a / GET"},
	{"GET with a body", "GET / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nGET", "204", "GET a / GET"},
	{"bare LF in headers", "POST / HTTP/1.1\nHost: a\nX: y\nContent-Length: 1\n\nx", "204", "POST a / x"},
	{"bare CR in headers", postToA + "X: y\rContent-Length: 1\r\n\r\nx", "400", ""},
	{"bare LF in chunks", postToA + "Transfer-Encoding: chunked\r\n\r\n1;\nx\r\n0\r\n\r\n", "400", ""},
	{"chunk too long", postToA + "Transfer-Encoding: chunked\r\n\r\n1\r\nxyz\r\n0\r\n\r\n", "400", ""},
	{"chunk size overflows", postToA + "Transfer-Encoding: chunked\r\n\r\n10000000000000001\r\nx\r\n0\r\n\r\n", "400", ""},
	{"framing in trailers", postToA + "Transfer-Encoding: chunked\r\nTrailer: Host\r\n\r\n0\r\nHost: b\r\nContent-Length: 9\r\n\r\n", "204", "POST a /"},
	{"obs-fold", postToA + "X: y\r\n Transfer-Encoding: chunked\r\nContent-Length: 1\r\n\r\n0", "204", "POST a / 0"},
	{"two hosts", "GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", "400", ""},
	{"no host", "GET / HTTP/1.1\r\n\r\n", "400", ""},
	{"host for a port", "GET / HTTP/1.1\r\nHost: a:b.test\r\n\r\n", "400", ""},
	{"two ports", "GET / HTTP/1.1\r\nHost: a:1:2\r\n\r\n", "400", ""},
	{"IPv6 host", "GET / HTTP/1.1\r\nHost: [::1]:80\r\n\r\n", "204", "GET [::1]:80 /"},
	{"absolute form", "GET http://b/x?y HTTP/1.1\r\nHost: a\r\n\r\n", "204", "GET b /x?y"},
	{"absolute form to /admin", "GET http://b/admin HTTP/1.1\r\nHost: a\r\n\r\n", "403", ""},
	{"absolute form with a space", "GET http://[::1%25a%20b]/ HTTP/1.1\r\nHost: a\r\n\r\n", "400", ""},
	{"opaque target", "GET http:admin HTTP/1.1\r\nHost: a\r\n\r\n", "400", ""},
	{"asterisk", "GET * HTTP/1.1\r\nHost: a\r\n\r\n", "400", ""},
	{"fragment", "GET /admin#x HTTP/1.1\r\nHost: a\r\n\r\n", "400", ""},
	{"dots", "GET /x/../admin HTTP/1.1\r\nHost: a\r\n\r\n", "400", ""},
	{"encoded dots", "GET /x/%2e%2E/admin HTTP/1.1\r\nHost: a\r\n\r\n", "400", ""},
	{"dots and encoded slash", "GET /x/..%2fadmin HTTP/1.1\r\nHost: a\r\n\r\n", "400", ""},
	{"encoded letter", "GET /%61dmin HTTP/1.1\r\nHost: a\r\n\r\n", "403", ""},
	{"double slash to /admin", "GET //admin HTTP/1.1\r\nHost: a\r\n\r\n", "400", ""},
	{"double slash", "GET //x//y HTTP/1.1\r\nHost: a\r\n\r\n", "204", "GET a //x//y"},
	{"h2c upgrade", "GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAA\r\n\r\n", "204", "GET a /"},
	{"declined upgrade", "GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n" + hiddenGet, "204 403", "GET a /"},
	{"CONNECT", "CONNECT tapped:8080 HTTP/1.1\r\nHost: tapped:8080\r\n\r\n" + hiddenGet, "405", ""},
}

func TestAmbiguousRequestsAreRefusedOrPassedWithOneMeaning(t *testing.T) {
	for _, c := range ambiguousRequests {
		t.Run(c.name, func(t *testing.T) {
			inLab(t, func(l *lab) {
				tap, w := l.serveGuardedBackend(), l.dialWire("80").say(c.text)
				var statuses []string
				for got := w.hearReply(); got.StatusCode != 0; got = w.hearReply() {
					statuses = append(statuses, got.Status[:3])
				}
				expect(l, "statuses", strings.Join(statuses, " "), c.statuses)
				expect(l, "passed", strings.Join(tap.readStrictly(l), ", "), c.passed)
			})
		})
	}
}

// expectAllSeen fails if the backend has got a request that the gateway has not routed.
func (tap *tappedBackend) expectAllSeen(l *lab) {
	time.Sleep(2 * time.Minute)
	requests, routed := tap.readStrictly(l), l.gateway.Stats().Routes["all"].Requests
	if uint64(len(requests)) > routed {
		l.Fatalf("%d requests were routed, and the backend has got %q", routed, requests)
	}
}

func FuzzRequestSmuggling(f *testing.F) {
	for _, c := range ambiguousRequests {
		f.Add(c.text)
	}

	f.Fuzz(func(t *testing.T, text string) {
		inLab(t, func(l *lab) {
			tap := l.serveGuardedBackend()
			go l.dialWire("80").say(text[:min(len(text), 10_000)]).hearAll()
			tap.expectAllSeen(l)
		})
	})
}

var downgradedRequests = []struct{ method, authority, path, name, value, body, outcome, passed string }{
	{"POST", "a", "/", "x", "y", hiddenGet, "204", "POST a / " + strings.TrimSpace(hiddenGet)},
	{"POST", "a", "/", "content-length", "0", hiddenGet, "", ""},
	{"POST", "a", "/", "content-length", "1", hiddenGet, "", ""},
	{"POST", "a", "/", "content-length", "99", "short", "", ""},
	{"POST", "a", "/", "content-length", "five", "short", "", ""},
	{"POST", "a", "/", "transfer-encoding", "chunked", "0\r\n\r\n" + hiddenGet, "400", ""},
	{"POST", "a", "/", "trailer", "x y, host", "x", "204", "POST a / x"},
	{"GET", "a", "/", "x", "y\r\n\r\n" + hiddenGet, "", "reset", ""},
	{"GET", "a", "/", "x: y\r\nz", "y", "", "reset", ""},
	{"GET", "a", "/", "host", "b", "", "400", ""},
	{"GET", "a", "/", "host", "a", "", "204", "GET a /"},
	{"GET", "", "/", "host", "a", "", "204", "GET a /"},
	{"GET", "a b", "/", "x", "y", "", "400", ""},
	{"GET", "a/admin?", "/", "x", "y", "", "400", ""},
	{"GET /admin?", "a", "/", "x", "y", "", "400", ""},
	{"GET", "a", "/x HTTP/1.1?y z", "x", "y", "", "204", "GET a /x%20HTTP/1.1?y%20z"},
	{"GET", "a", "/admin#", "x", "y", "", "400", ""},
	{"GET", "a", "http://b/admin", "x", "y", "", "reset", ""},
}

func (l *lab) sendDowngraded(method, authority, path, name, value, body string) string {
	f, flags := l.dialFrames(), byte(0)
	if body == "" {
		flags = flagEndStream
	}
	f.sendHeaders(1, flags, ":method", method, ":scheme", "http", ":authority", authority, ":path", path, name, value)
	if body != "" {
		f.sendFrame(frameData, flagEndStream, 1, []byte(body))
	}
	return f.hearOutcome()
}

func TestHTTP2RequestsHaveOneMeaningInHTTP1(t *testing.T) {
	for _, c := range downgradedRequests {
		inLab(t, func(l *lab) {
			tap, what := l.serveGuardedBackend(), fmt.Sprintf("%q", c)
			if outcome := l.sendDowngraded(c.method, c.authority, c.path, c.name, c.value, c.body); c.outcome != "" {
				expect(l, what, outcome, c.outcome)
				expect(l, what, strings.Join(tap.readStrictly(l), ", "), c.passed)
			}
			tap.expectAllSeen(l)
		})
	}
}

func FuzzHTTP2Downgrade(f *testing.F) {
	for _, c := range downgradedRequests {
		f.Add(c.method, c.authority, c.path, c.name, c.value, c.body)
	}

	f.Fuzz(func(t *testing.T, method, authority, path, name, value, body string) {
		inLab(t, func(l *lab) {
			tap := l.serveGuardedBackend()
			l.sendDowngraded(method, authority, path, name, value, body)
			tap.expectAllSeen(l)
		})
	})
}

func TestIsNoOpenProxy(t *testing.T) {
	inLab(t, func(l *lab) {
		inside := l.startWireBackend("inside", func(*wire) {
			l.Error("the gateway has connected to a host that a client named")
		})

		l.serve(gateway.Route{Name: "shop", Hosts: []string{"shop.test"}, Backends: to(l.startNamed("shop")...)})
		for text, status := range map[string]int{
			"GET http://" + inside + "/ HTTP/1.1\r\nHost: shop.test\r\n\r\n": 404,
			"GET / HTTP/1.1\r\nHost: " + inside + "\r\n\r\n":                 404,
			"CONNECT " + inside + " HTTP/1.1\r\nHost: shop.test\r\n\r\n":     405,
			"GET //" + inside + "/ HTTP/1.1\r\nHost: shop.test\r\n\r\n":      200,
			"GET http://shop.test/ HTTP/1.1\r\nHost: " + inside + "\r\n\r\n": 200,
		} {
			expect(l, text, l.dialWire("80").say(text).hearReply().StatusCode, status)
		}
	})
}

func TestErrorsSayNothingOfTheInside(t *testing.T) {
	inLab(t, func(l *lab) {
		var log lockedText
		at := func(path string) []gateway.Match { return []gateway.Match{{Path: path}} }
		l.open(gateway.Config{AccessLog: log.asLogger()}, gateway.Spec{Routes: []gateway.Route{
			{Name: "a", Matches: at("/refused"), Backends: to(l.closedAddr("dead"))},
			{Name: "b", Matches: at("/unknown"), Backends: to("secret.internal:80")},
			{Name: "c", Matches: at("/service"), Backends: []gateway.Backend{{Service: "secret/db"}}},
			{Name: "d", Matches: at("/invalid"), Backends: []gateway.Backend{{Invalid: "no grant"}}},
			{Name: "e", Matches: at("/none")},
			{Name: "f", Matches: at("/panic"), Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Secret", "half done")
				panic("secret")
			})},
		}})

		for path, status := range map[string]int{
			"/refused": 503,
			"/unknown": 503,
			"/service": 503,
			"/invalid": 500,
			"/none":    500,
			"/panic":   500,
			"/other":   404,
		} {
			got := l.get(path)
			expect(l, path, fmt.Sprint(got.StatusCode, got.text), fmt.Sprint(status, http.StatusText(status)+"\n"))
			expect(l, "headers of "+path+" besides Date, type and length", len(got.Header)-3, 0)
		}

		l.settledStats()
		for _, reason := range []string{"connection refused", "secret.internal", "no grant"} {
			expectSubstring(l, "log", log.String(), reason)
		}
	})
}

func TestHopByHopHeadersAreDropped(t *testing.T) {
	inLab(t, func(l *lab) {
		const hopByHop = "Connection: Named, X-Forwarded-For\r\nNamed: 1\r\nKeep-Alive: timeout=1\r\nProxy-Connection: keep-alive\r\n" +
			"Proxy-Authorization: a\r\nProxy-Authenticate: b\r\nUpgrade: x\r\nTE: gzip\r\nKept: 1\r\nKept: 2\r\n"
		seen := make(chan http.Header, 1)
		l.serve(gateway.Route{Name: "all", Backends: to(l.startWireBackend("a", func(w *wire) {
			seen <- must(w.hearRequest()).Header
			w.say("HTTP/1.1 204 No Content\r\nDate: today\r\n" + hopByHop + "\r\n")
		}))})

		got := l.dialWire("80").say("GET / HTTP/1.1\r\nHost: a\r\nX-Request-Id: 7\r\n" + hopByHop + "\r\n").hearReply()
		expect(l, "response", fmt.Sprint(got.Header), "map[Date:[today] Kept:[1 2]]")
		expect(l, "request", fmt.Sprint(<-seen),
			"map[Kept:[1 2] X-Forwarded-For:["+l.net.Host("client").Addr().String()+
				"] X-Forwarded-Host:[a] X-Forwarded-Port:[80] X-Forwarded-Proto:[http] X-Real-Ip:["+
				l.net.Host("client").Addr().String()+"] X-Request-Id:[7]]")
	})
}

func TestOnlyTrustedProxiesSpeakForClients(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		var log lockedText
		client, proxy := l.net.Host("client").Addr().String(), l.net.Host("proxy").Addr()

		trusted := []netip.Prefix{netip.PrefixFrom(proxy, 32), netip.MustParsePrefix("192.0.2.0/24")}
		l.open(gateway.Config{TrustedProxies: trusted, AccessLog: log.asLogger()}, gateway.Spec{Routes: []gateway.Route{
			route(gateway.Route{}, l.startBackend("a", func(w http.ResponseWriter, r *http.Request) {
				r.Header.Del("User-Agent")
				fmt.Fprint(w, r.Header)
			})),
		}})

		const chain = "198.51.100.1, 203.0.113.7, 192.0.2.1"
		claims := []string{
			"X-Forwarded-For: " + chain, "X-Forwarded-Proto: https", "X-Forwarded-Host: b", "X-Forwarded-Port: 443",
			"Forwarded: for=x",
			"X-Real-Ip: x", "X_Forwarded_For: x", "X-Consumer: root", "X_consumer: root", "Client-Cert: :AA==:",
			"X-Forwarded-Prefix: /x",
			"X-Request-Id: 7",
		}

		expect(l, "from a client", l.get("/", claims...).text,
			"map[X-Forwarded-For:["+client+
				"] X-Forwarded-Host:[shop.test] X-Forwarded-Port:[80] X-Forwarded-Proto:[http] X-Real-Ip:["+client+
				"] X-Request-Id:[7]]")
		l.client = l.newClient("proxy")
		expect(l, "from a proxy", l.get("/", claims...).text,
			"map[X-Forwarded-For:["+chain+", "+
				proxy.String()+
				"] X-Forwarded-Host:[b] X-Forwarded-Port:[443] X-Forwarded-Prefix:[/x] X-Forwarded-Proto:[https] X-Real-Ip:[203.0.113.7] X-Request-Id:[7]]")
		l.settledStats()
		expectSubstring(l, "log", log.String(), "client="+client)
		expectSubstring(l, "log", log.String(), "client=203.0.113.7")
	})
}
