package gateway_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestMain(m *testing.M) { leak.Main(m) }

// lab is a network in virtual time with the hosts "gateway" and "client", and one for each backend.
type lab struct {
	*testing.T
	net     *memnet.Net
	gateway *gateway.Gateway
	client  *http.Client // sends every request to the gateway, whatever host it names
}

// inLab runs a test in a bubble, which fails if a goroutine is left.
func inLab(t *testing.T, test func(l *lab)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		l := &lab{T: t, net: memnet.New(memnet.Config{})}
		l.net.Host("gateway")
		t.Cleanup(func() {
			l.net.Close()
			time.Sleep(time.Second) // a backend's http.Server sleeps before it closes a connection with an unread body
		})
		l.client = l.newClient("client")
		test(l)
	})
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// open starts the gateway. Without listeners it gets one on port 80.
func (l *lab) open(cfg gateway.Config, spec gateway.Spec) {
	l.Helper()
	cfg.Network = l.net.Host("gateway")
	l.gateway = must(gateway.Open(cfg))
	l.Cleanup(func() { l.gateway.Close() })
	l.setSpec(spec)
}

// serve is open for routes alone.
func (l *lab) serve(routes ...gateway.Route) {
	l.Helper()
	l.open(gateway.Config{}, gateway.Spec{Routes: routes})
}

func (l *lab) setSpec(spec gateway.Spec) {
	l.Helper()
	if spec.Listeners == nil {
		spec.Listeners = []gateway.Listener{{Name: "http", Addr: ":80"}}
	}

	routes, err := gateway.NewRoutes(spec)
	if err == nil {
		err = l.gateway.SetRoutes(routes)
	}
	if err != nil {
		l.Fatal(err)
	}
}

// startBackend serves HTTP/1.1 and h2c on port 8080 of a host, and returns that address.
func (l *lab) startBackend(host string, handler http.HandlerFunc) string {
	listener := must(l.net.Host(host).Listen(l.Context(), "tcp", ":8080"))
	server := &http.Server{Handler: handler, Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	go server.Serve(listener)
	l.Cleanup(func() { server.Close() })
	return listener.Addr().String()
}

// startNamed starts backends that answer with their host's name.
func (l *lab) startNamed(hosts ...string) (addrs []string) {
	for _, host := range hosts {
		addrs = append(addrs, l.startBackend(host, func(w http.ResponseWriter, _ *http.Request) {
			io.WriteString(w, host)
		}))
	}
	return addrs
}

// to is one backend with these endpoints.
func to(addrs ...string) []gateway.Backend { return []gateway.Backend{{Addrs: addrs}} }

// dial connects a host to a port of the gateway.
func (l *lab) dial(from, port string) (net.Conn, error) {
	return l.net.Host(from).DialContext(l.Context(), "tcp", "gateway:"+port)
}

// newClient returns an HTTP/1.1 client on a host. It neither follows redirects nor decompresses.
func (l *lab) newClient(host string) *http.Client {
	transport := &http.Transport{DisableCompression: true, MaxIdleConnsPerHost: 100}
	transport.DialContext = func(_ context.Context, _, addr string) (net.Conn, error) {
		_, port, _ := net.SplitHostPort(addr)
		return l.dial(host, port)
	}
	l.Cleanup(transport.CloseIdleConnections)

	return &http.Client{
		Transport:     transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// reply is a response with its whole body.
type reply struct {
	*http.Response
	text string
}

// send makes a request. A target that is only a path goes to the host "shop.test"; headers are "Name: value".
func (l *lab) send(method, target, body string, headers ...string) reply {
	l.Helper()
	if strings.HasPrefix(target, "/") {
		target = "http://shop.test" + target
	}

	request := must(http.NewRequest(method, target, strings.NewReader(body)))
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		request.Header.Add(name, value)
	}

	response, err := l.client.Do(request)
	if err != nil {
		l.Fatal(err)
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	if err != nil {
		l.Fatalf("%s %s: status %d, then %v", method, target, response.StatusCode, err)
	}

	return reply{response, string(text)}
}

func (l *lab) get(target string, headers ...string) reply {
	l.Helper()
	return l.send(http.MethodGet, target, "", headers...)
}

func expect[T comparable](t testing.TB, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %#v, want %#v", what, got, want)
	}
}
