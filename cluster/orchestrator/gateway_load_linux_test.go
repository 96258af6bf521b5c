package orchestrator_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// shopHost is in the certificate of package httptest.
const shopHost = "example.com"

// testCertificate returns a certificate for shopHost and 127.0.0.1, and its key, as PEM.
func testCertificate() (certificate, key []byte) {
	donor := httptest.NewTLSServer(nil)
	defer donor.Close()

	private := must(x509.MarshalPKCS8PrivateKey(donor.TLS.Certificates[0].PrivateKey))
	certificate = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: donor.Certificate().Raw})
	key = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})
	return certificate, key
}

// postIngress creates the Ingress of shopHost, whose certificate is in the Secret "web".
func (m *machine) postIngress(token, annotations string) {
	m.t.Helper()
	ingress := fmt.Sprintf(`{"apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
		"metadata": {"name": "web", "annotations": {%s}},
		"spec": {"tls": [{"hosts": [%[2]q], "secretName": "web"}], "rules": [{"host": %[2]q, "http": {"paths": [
			{"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 80}}}}]}}]}}`,
		annotations, shopHost)

	_, err := m.Run(m.ctx, strings.NewReader(ingress),
		curlAPI(token, "/apis/networking.k8s.io/v1/namespaces/default/ingresses")+" --fail-with-body -d @-")
	m.check(err)
}

// openShop serves shopHost by HTTP and HTTPS, from a pod on one node.
func (m *machine) openShop(podNode string) {
	m.t.Helper()
	m.pushBusybox()
	token := m.succeeds("orchestrator token login", "")

	certificate, key := testCertificate()
	data := must(json.Marshal(map[string][]byte{"tls.crt": certificate, "tls.key": key}))
	m.postJSON(token, "secrets", `{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "web"},
		"data": `+string(data)+`}`)

	m.postJSON(token, "pods", webPod(podNode, "", ""))
	m.postJSON(token, "services", `{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
		"spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]}}`)
	m.postIngress(token, "")
}

// shopLoad is clients that ask one gateway for the shop, each one request after the other.
type shopLoad struct {
	t       *testing.T
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu       sync.Mutex
	answered map[string]int // by the kind of client
	failures []error
	longest  time.Duration
}

var shopClients = []struct {
	name, scheme        string
	keepsAlive, isHTTP2 bool
}{
	{"HTTP, new connections", "http", false, false},
	{"HTTP, keep-alive", "http", true, false},
	{"HTTPS, new connections", "https", false, false},
	{"HTTPS, keep-alive", "https", true, false},
	{"HTTP/2", "https", true, true},
}

// startShopLoad returns once each client has had an answer.
func startShopLoad(client, gateway *machine) *shopLoad {
	return startShopLoadAt(client, gateway.Addr.String())
}

func startShopLoadAt(client *machine, addr string) *shopLoad {
	client.await(fmt.Sprintf("curl -qfsk --resolve %s:443:%s https://%[1]s/", shopHost, addr), "")

	roots := x509.NewCertPool()
	certificate, _ := testCertificate()
	roots.AppendCertsFromPEM(certificate)

	l := &shopLoad{t: client.t, answered: map[string]int{}}
	l.ctx, l.cancel = context.WithCancel(client.ctx)
	l.t.Cleanup(func() { l.cancel(); l.running.Wait() })

	for _, kind := range shopClients {
		transport := &http.Transport{
			DisableKeepAlives: !kind.keepsAlive,
			ForceAttemptHTTP2: kind.isHTTP2,
			TLSClientConfig:   &tls.Config{RootCAs: roots},
			DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
				_, port, _ := net.SplitHostPort(address)
				return client.Net.DialContext(ctx, "tcp", net.JoinHostPort(addr, port))
			},
		}

		l.running.Go(func() {
			defer transport.CloseIdleConnections()
			for ; l.ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
				began := time.Now()
				err := askShop(l.ctx, transport, kind.scheme, kind.isHTTP2)
				l.record(kind.name, time.Since(began), err)
			}
		})
	}

	l.awaitAnswers()
	return l
}

// askShop keeps an HTTP/1.1 client from hiding a failure by a retry, as it could not retry a POST either. A client of
// HTTP/2 repeats only the requests of which GOAWAY says that they were not begun.
func askShop(ctx context.Context, transport *http.Transport, scheme string, isHTTP2 bool) error {
	request := must(http.NewRequestWithContext(ctx, http.MethodGet, scheme+"://"+shopHost+"/", nil))
	if !isHTTP2 {
		request.Body = io.NopCloser(strings.NewReader(""))
	}

	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK || isHTTP2 != (response.ProtoMajor == 2) {
		return errors.New(response.Proto + " " + response.Status)
	}

	_, err = io.Copy(io.Discard, response.Body)
	return err
}

func (l *shopLoad) record(kind string, took time.Duration, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	switch {
	case l.ctx.Err() != nil:
	case err != nil:
		l.failures = append(l.failures, fmt.Errorf("%s: %w", kind, err))
	default:
		l.answered[kind]++
		l.longest = max(l.longest, took)
	}
}

func (l *shopLoad) countAnswers(kind string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.answered[kind]
}

// awaitAnswers waits until each client has had further answers.
func (l *shopLoad) awaitAnswers() {
	l.t.Helper()
	for _, kind := range shopClients {
		want := l.countAnswers(kind.name) + 10
		for ; l.countAnswers(kind.name) < want; time.Sleep(20 * time.Millisecond) {
			if l.ctx.Err() != nil {
				l.expectFailures("at the end", 0)
				l.t.Fatalf("the client of %s gets no answers", kind.name)
			}
		}
	}
}

// expectFailures checks and logs the requests since its last call. No connection may have been refused.
func (l *shopLoad) expectFailures(during string, limit int) {
	l.t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()

	answers := 0
	for _, count := range l.answered {
		answers += count
	}
	l.t.Logf("%s: %d answers, %d failures; the longest took %v", during, answers, len(l.failures), l.longest)

	if len(l.failures) > limit || errors.Is(errors.Join(l.failures...), syscall.ECONNREFUSED) {
		l.t.Errorf("%s, requests have failed:\n%v", during, errors.Join(l.failures[:min(len(l.failures), 20)]...))
	}

	clear(l.answered)
	l.failures, l.longest = nil, 0
}
