package gateway_test

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
	"golang.org/x/net/websocket"
)

// clientProgram returns a function that runs a program in a directory of its own, and returns all that it prints. The
// test is skipped without the program, except in CI.
func clientProgram(t *testing.T, name string) func(input string, args ...string) string {
	if testing.Short() {
		t.Skip("other programs need real time")
	}
	program := need.Program(t, name)

	dir := must(os.MkdirTemp("", name)) // the path of Chromium's socket in it must be short
	t.Cleanup(func() { os.RemoveAll(dir) })

	return func(input string, args ...string) string {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()

		cmd := exec.CommandContext(ctx, program, args...)
		cmd.Dir, cmd.Env = dir, []string{"HOME=" + dir, "TMPDIR=" + dir, "PATH=" + os.Getenv("PATH")} // and no proxy
		cmd.Stdin, cmd.WaitDelay = strings.NewReader(input), 10*time.Second

		output, err := cmd.CombinedOutput()
		if err != nil {
			return fmt.Sprintf("%s\nfailed: %v", output, err)
		}

		return string(output)
	}
}

// loopbackShop is a gateway on the system's sockets with the listeners "http", "https" and, for mutual.shop.test,
// "mutual".
type loopbackShop struct {
	*gateway.Gateway
	authority    testAuthority
	caFile       string
	plain, https string // addresses
}

func openLoopbackShop(t *testing.T) *loopbackShop {
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/ws":
			echoWebSocket.ServeHTTP(w, r)
		case "/full":
			w.WriteHeader(http.StatusInsufficientStorage)
		case "/hints":
			w.Header().Set("Trailer", "Sum")
			w.WriteHeader(http.StatusEarlyHints)
			io.WriteString(w, "page")
			w.Header().Set("Sum", "42")
		default:
			n, _ := io.Copy(io.Discard, r.Body)
			fmt.Fprintf(w, "%s got %d bytes, certificate %t;",
				r.Header.Get("X-Forwarded-Proto"), n, r.Header[gateway.HeaderClientCert] != nil)
		}
	}))
	t.Cleanup(backend.Close)

	s := &loopbackShop{authority: newTestAuthority("ca"), caFile: filepath.Join(t.TempDir(), "ca.pem")}
	os.WriteFile(s.caFile, s.authority.pem, 0o600)
	mutual := s.authority.serverFor("mutual.shop.test")
	mutual.ClientCAs = s.authority.pem
	s.Gateway = openOnLoopback(t, gateway.Spec{
		Listeners: []gateway.Listener{
			{Name: "http", Addr: "127.0.0.1:0"},
			{Name: "https", Addr: "127.0.0.1:0", TLS: &gateway.ServerTLS{Certificates: []tls.Certificate{s.authority.issueFor("shop.test", "127.0.0.1")}}},
			{Name: "mutual", Addr: "127.0.0.1:0", Host: "mutual.shop.test", TLS: mutual},
		},
		Routes: []gateway.Route{{Name: "all", Backends: to(backend.Listener.Addr().String())}},
	})

	s.plain, s.https = s.Addrs()["http"].String(), s.Addrs()["https"].String()
	return s
}

func TestCurlAsClient(t *testing.T) {
	curl, s, upload := clientProgram(t, "curl"), openLoopbackShop(t), strings.Repeat("x", 300_000)
	for _, c := range []struct{ option, origin, want string }{
		{"--http1.1", "http://" + s.plain, "1.1"},
		{"--http2", "http://" + s.plain, "1.1"}, // the upgrade to h2c is declined
		{"--http2-prior-knowledge", "http://" + s.plain, "2"},
		{"--http1.1", "https://" + s.https, "1.1"},
		{"--http2", "https://" + s.https, "2"},
	} {
		scheme, _, _ := strings.Cut(c.origin, ":")
		got := curl(upload, "-sS", "--cacert", s.caFile, c.option, "--data-binary", "@-", "-w",
			"%{http_version}", c.origin)
		expect(t, c.option+" "+scheme, got, scheme+" got 300000 bytes, certificate false;"+c.want)
	}

	put := func(path string) string {
		return curl(upload, "-sSi", "-T", "-", "-H", "Expect: 100-continue",
			"--expect100-timeout", "600", "http://"+s.plain+path)
	}

	accepted := put("/file")
	expectSubstring(t, "Expect", accepted, "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK")
	expectSubstring(t, "Expect", accepted, "got 300000 bytes")
	expectSubstring(t, "Expect, refused", put("/full"), "HTTP/1.1 507")
}

func TestNghttpAsClient(t *testing.T) {
	nghttp, h2load, s := clientProgram(t, "nghttp"), clientProgram(t, "h2load"), openLoopbackShop(t)
	frames := nghttp("", "-v", "--no-verify-peer", "https://"+s.https+"/hints")
	for _, want := range []string{
		"SETTINGS_MAX_CONCURRENT_STREAMS(0x03):100", ":status: 103", ":status: 200", "sum: 42",
	} {
		expectSubstring(t, "frames", frames, want)
	}

	for _, args := range [][]string{{"https://" + s.https}, {"http://" + s.plain}, {"--h1", "http://" + s.plain}} {
		expectSubstring(t, fmt.Sprint(args), h2load("", append(args, "-n200", "-c4", "-m8")...),
			"status codes: 200 2xx")
	}
}

func TestOpenSSLAsClient(t *testing.T) {
	openssl, s := clientProgram(t, "openssl"), openLoopbackShop(t)
	alice, file := s.authority.issueFor("alice"), filepath.Join(t.TempDir(), "alice.pem")
	os.WriteFile(file, append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: alice.Certificate[0]}),
		pem.EncodeToMemory(&pem.Block{
			Type:  "PRIVATE KEY",
			Bytes: must(x509.MarshalPKCS8PrivateKey(alice.PrivateKey)),
		})...), 0o600)

	ask := func(host string, args ...string) string {
		return openssl("GET / HTTP/1.0\r\nHost: "+host+"\r\n\r\n", append([]string{
			"s_client", "-quiet", "-connect", s.https, "-servername", host, "-CAfile", s.caFile, "-verify_hostname",
			host, "-verify_return_error",
		}, args...)...)
	}

	for _, version := range []string{"-tls1_2", "-tls1_3"} {
		expectSubstring(t, version, ask("shop.test", version, "-alpn", "http/1.1"),
			"https got 0 bytes, certificate false;")
		expectSubstring(t, version+" with a certificate", ask("mutual.shop.test", version, "-cert", file),
			"certificate true;")
		got := ask("mutual.shop.test", version)
		if strings.Contains(got, "HTTP/") || !strings.Contains(got, "failed: ") {
			t.Errorf("%s without a certificate: %s", version, got)
		}
	}
}

func TestWebSocketClientOverTLS(t *testing.T) {
	s := openLoopbackShop(t)
	config := must(websocket.NewConfig("wss://"+s.https+"/ws", "https://shop.test"))
	config.TlsConfig = &tls.Config{RootCAs: s.authority.Pool()}
	ws := must(websocket.DialConfig(config))
	defer ws.Close()
	expect(t, "echo", isEchoed(ws, "hello"), true)
	expect(t, "SetRoutes", s.SetRoutes(must(gateway.NewRoutes(gateway.Spec{}))), nil)
	expect(t, "echo without route and socket", isEchoed(ws, strings.Repeat("x", 1<<20)), true)
}

// A browser sends the requests for all hosts that a certificate covers over one connection, if they have the same
// address.
func TestChromiumSharesAConnectionAndRecoversFrom421(t *testing.T) {
	scale.Gate(t)

	chromium := clientProgram(t, "chromium")
	server := newTestAuthority("ca").serverFor("*.shop.test")

	var mu sync.Mutex
	peers := map[string]string{}
	g := openOnLoopback(t, gateway.Spec{
		Listeners: []gateway.Listener{
			{Name: "any", Addr: "127.0.0.1:0", Host: "*.shop.test", TLS: server},
			{Name: "pay", Addr: "127.0.0.1:0", Host: "pay.shop.test", TLS: server},
		},
		Routes: []gateway.Route{{Name: "all", Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			host, port, _ := strings.Cut(r.Host, ".shop.test")
			mu.Lock()
			defer mu.Unlock()

			switch r.URL.Path {
			case "/": // each script adds the next, so that they are fetched one after the other
				fmt.Fprintf(w, `<!doctype html><body><script src="//img.shop.test%s/a.js"></script>`, port)
			case "/a.js":
				fmt.Fprintf(w, `document.write('<script src="//pay.shop.test%s/b.js"></script>')`, port)
			case "/b.js":
				io.WriteString(w, `document.write("paid " + 6 * 7)`)
			default:
				return
			}

			peers[host] = r.Proto + " " + r.TLS.ServerName + " " + r.RemoteAddr
		})}},
	})

	key := sha256.Sum256(server.Certificates[0].Leaf.RawSubjectPublicKeyInfo)
	args := []string{
		"--headless",
		"--user-data-dir=profile",
		"--disable-gpu",
		"--disable-quic",
		"--no-first-run",
		"--disable-background-networking",
		"--disable-component-update",
		"--disable-sync",
		"--disable-extensions",
		"--disable-dev-shm-usage",
		"--no-proxy-server",
		"--host-resolver-rules=MAP *.shop.test 127.0.0.1, MAP * ~NOTFOUND",
		"--ignore-certificate-errors-spki-list=" + base64.StdEncoding.EncodeToString(key[:]),
		"--dump-dom",
		fmt.Sprintf("https://www.shop.test:%d/", g.Addr().Port()),
	}
	if os.Geteuid() == 0 { // it refuses to start otherwise
		args = append(args, "--no-sandbox")
	}

	expectSubstring(t, "page", chromium("", args...), "paid 42")
	mu.Lock()
	defer mu.Unlock()

	expectSubstring(t, "connection for www", peers["www"], "HTTP/2.0 www.shop.test")
	expect(t, "connection for img", peers["img"], peers["www"])
	expectSubstring(t, "connection for pay", peers["pay"], "HTTP/2.0 pay.shop.test")
	expect(t, "misdirected requests", g.Stats().Unmatched, 1)
}
