package gateway_test

import (
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func (a testAuthority) serverFor(names ...string) *gateway.ServerTLS {
	server := &gateway.ServerTLS{}
	for _, name := range names {
		server.Certificates = append(server.Certificates, a.issueFor(name))
	}
	return server
}

// dialTLSWire connects to port 443. With TLS 1.3 a refused client certificate shows only at the first read.
func (l *lab) dialTLSWire(config *tls.Config) *wire {
	return newWire(tls.Client(l.dialWire("443").Conn, config))
}

func (w *wire) tlsState() tls.ConnectionState {
	w.Conn.(*tls.Conn).Handshake()
	return w.Conn.(*tls.Conn).ConnectionState()
}

// servedName returns the name in the certificate that a client gets, or "" if the handshake fails.
func (l *lab) servedName(serverName string, protocols ...string) string {
	state := l.dialTLSWire(&tls.Config{
		ServerName:         serverName,
		InsecureSkipVerify: true,
		NextProtos:         protocols,
	}).tlsState()
	if !state.HandshakeComplete {
		return ""
	}
	return state.PeerCertificates[0].Subject.CommonName
}

func (w *wire) askHost(host string) reply {
	return w.say("GET / HTTP/1.1\r\nHost: " + host + "\r\n\r\n").hearReply()
}

func httpsOn443(host string, server *gateway.ServerTLS) gateway.Listener {
	return gateway.Listener{Name: "https " + host, Addr: ":443", Host: host, TLS: server}
}

func TestCertificateIsChosenByServerNameAndReloaded(t *testing.T) {
	inLab(t, func(l *lab) {
		old, renewed := newTestAuthority("old"), newTestAuthority("new")
		spec := gateway.Spec{
			Listeners: []gateway.Listener{httpsOn443("", old.serverFor("first.test", "*.shop.test", "api.shop.test"))},
			Routes: []gateway.Route{
				{Name: "all", Backends: to(l.startBackend("a", func(w http.ResponseWriter, r *http.Request) {
					fmt.Fprint(w, r.Header["X-Forwarded-Proto"], r.Header["X-Forwarded-Port"])
				}))},
			},
		}

		l.open(gateway.Config{}, spec)
		for asked, want := range map[string]string{
			"api.shop.test": "api.shop.test", "API.shop.test": "api.shop.test", "www.shop.test": "*.shop.test",
			"a.b.shop.test": "first.test", "shop.test": "first.test", "": "first.test",
		} {
			expect(l, "certificate for "+asked, l.servedName(asked), want)
		}

		l.clientTransport().TLSClientConfig, l.clientTransport().ForceAttemptHTTP2 =
			&tls.Config{RootCAs: old.Pool()}, true
		got := l.get("https://api.shop.test/")
		expect(l, "request", got.Proto+got.text, "HTTP/2.0[https] [443]")

		spec.Listeners[0].TLS = renewed.serverFor("api.shop.test")
		l.setSpec(spec)
		expect(l, "on the old connection", l.get("https://api.shop.test/").StatusCode, http.StatusOK)
		expect(l, "on a new one", l.dialTLSWire(&tls.Config{
			ServerName: "api.shop.test",
			RootCAs:    renewed.Pool(),
		}).askHost("api.shop.test").StatusCode, 200)

		ancient := l.dialTLSWire(&tls.Config{
			InsecureSkipVerify: true,
			MinVersion:         tls.VersionTLS10,
			MaxVersion:         tls.VersionTLS11,
		})
		expect(l, "TLS 1.1", ancient.tlsState().HandshakeComplete, false)
		expect(l, "plain HTTP", l.dialWire("443").askHost("a").StatusCode, http.StatusBadRequest)
		expect(l, "failed handshakes", l.settledStats().HandshakesFailed, 2)
	})
}

func TestGetCertificateServesOtherNamesAndACME(t *testing.T) {
	inLab(t, func(l *lab) {
		authority := newTestAuthority("ca")
		guarded := authority.serverFor("own.test")
		guarded.ClientCAs = authority.pem

		get := func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			switch {
			case slices.Contains(hello.SupportedProtos, "acme-tls/1"):
				return new(authority.issueFor("challenge.test")), nil
			case hello.ServerName == "panic.test":
				panic("a fault of the application")
			case hello.ServerName == "unknown.test":
				return nil, errors.New("not allowed")
			}
			return new(authority.issueFor("managed.test")), nil
		}

		routes := []gateway.Route{{Name: "all", Backends: to(l.startNamed("a")...)}}
		l.open(gateway.Config{GetCertificate: get}, gateway.Spec{
			Listeners: []gateway.Listener{httpsOn443("", guarded)},
			Routes:    routes,
		})

		for asked, want := range map[string]string{
			"own.test":     "own.test",
			"panic.test":   "",
			"new.test":     "managed.test",
			"unknown.test": "own.test",
		} {
			expect(l, "certificate for "+asked, l.servedName(asked), want)
		}

		expect(l, "challenge", l.servedName("own.test", "acme-tls/1"), "challenge.test")
		challenge := &tls.Config{ServerName: "own.test", InsecureSkipVerify: true, NextProtos: []string{"acme-tls/1"}}
		w := l.dialTLSWire(challenge)
		expect(l, "protocol", w.tlsState().NegotiatedProtocol, "acme-tls/1")
		expect(l, "a request that uses the challenge to get past mutual TLS", w.askHost("own.test").StatusCode, 0)
		l.setSpec(gateway.Spec{
			Listeners: []gateway.Listener{{Addr: ":443", Protocol: gateway.TLS, TLS: guarded}},
			Streams:   []gateway.StreamRoute{{Name: "db", Backends: routes[0].Backends}},
		})
		expect(l, "a stream that does so", l.dialTLSWire(challenge).askHost("own.test").StatusCode, 0)

		l.setSpec(gateway.Spec{Listeners: []gateway.Listener{httpsOn443("", &gateway.ServerTLS{})}, Routes: routes})
		expect(l, "without own certificates",
			l.servedName("new.test")+","+l.servedName("unknown.test"), "managed.test,")
	})
}

func TestMutualTLSWithClients(t *testing.T) {
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		inLab(t, func(l *lab) {
			ours, theirs := newTestAuthority("ours"), newTestAuthority("theirs")
			alice, mallory := ours.issueFor("alice"), theirs.issueFor("alice")
			guardedBy := func(a testAuthority, isOptional bool) *gateway.ServerTLS {
				return &gateway.ServerTLS{
					Certificates:   []tls.Certificate{ours.issueFor("*.a.test")},
					ClientCAs:      a.pem,
					ClientOptional: isOptional,
				}
			}

			spec := gateway.Spec{
				Listeners: []gateway.Listener{
					httpsOn443("strict.a.test", guardedBy(ours, false)),
					httpsOn443("optional.a.test", guardedBy(ours, true)),
					httpsOn443("other.a.test", guardedBy(theirs, false)),
					httpsOn443("open.a.test", ours.serverFor("*.a.test")),
				},
				Routes: []gateway.Route{
					{Name: "all", Backends: to(l.startBackend("a", func(w http.ResponseWriter, r *http.Request) {
						io.WriteString(w, r.Header.Get(gateway.HeaderClientCert))
					}))},
				},
			}

			l.open(gateway.Config{}, spec)
			dial := func(name string, cert tls.Certificate, sessions tls.ClientSessionCache) *wire {
				return l.dialTLSWire(&tls.Config{
					ServerName:         name + ".a.test",
					RootCAs:            ours.Pool(),
					MaxVersion:         version,
					ClientSessionCache: sessions,
					GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
						return &cert, nil
					},
				})
			}

			asAlice := ":" + base64.StdEncoding.EncodeToString(alice.Certificate[0]) + ":"
			for i, c := range []struct {
				name   string
				cert   tls.Certificate
				status int
				header string
			}{
				{"strict", alice, 200, asAlice},
				{"strict", mallory, 0, ""},
				{"strict", tls.Certificate{}, 0, ""},
				{"optional", alice, 200, asAlice},
				{"optional", mallory, 200, ""},
				{"optional", tls.Certificate{}, 200, ""},
				{"open", alice, 200, ""},
			} {
				got := dial(c.name, c.cert, nil).askHost(c.name + ".a.test")
				expect(l, fmt.Sprint("status ", i), got.StatusCode, c.status)
				if c.status == 200 {
					expect(l, fmt.Sprint("header ", i), got.text, c.header)
				}
			}

			for _, name := range []string{"open", "optional", "other"} {
				session := &lastSession{}
				expect(l, "Host of another listener",
					dial(name, mallory, session).askHost("strict.a.test").StatusCode, 421)
				resumed := dial(name, mallory, session)
				expect(l, "resumed at "+name, resumed.askHost(name+".a.test").StatusCode == 200 &&
					resumed.tlsState().DidResume, true)
				expect(l, "session of "+name, dial("strict", mallory, session).askHost("strict.a.test").StatusCode, 0)
			}

			w := dial("strict", alice, nil)
			expect(l, "before the authority changes", w.askHost("strict.a.test").StatusCode, 200)
			spec.Listeners[0].TLS = guardedBy(theirs, false)
			l.setSpec(spec)
			got := w.askHost("strict.a.test")
			expect(l, "status and close afterwards", fmt.Sprint(got.StatusCode, got.Close), "421 true")
		})
	}
}

// lastSession offers its session to any server.
type lastSession struct{ state *tls.ClientSessionState }

func (s *lastSession) Get(string) (*tls.ClientSessionState, bool)  { return s.state, s.state != nil }
func (s *lastSession) Put(_ string, state *tls.ClientSessionState) { s.state = state }

func TestMisdirectedOnlyIfAnotherListenerFitsBetter(t *testing.T) {
	inLab(t, func(l *lab) {
		server := newTestAuthority("ca").serverFor("*.a.test")
		l.open(gateway.Config{}, gateway.Spec{
			Listeners: []gateway.Listener{
				httpsOn443("*.a.test", server),
				httpsOn443("own.a.test", server),
				{Name: "raw", Addr: ":443", Host: "raw.a.test", Protocol: gateway.TLS},
			},
			Routes: []gateway.Route{
				{
					Name:     "all",
					Hosts:    []string{"one.a.test", "two.a.test", "own.a.test"},
					Backends: to(l.startNamed("a")...),
				},
			},
		})

		for serverName, statuses := range map[string]map[string]int{
			"one.a.test": {"one.a.test": 200, "two.a.test:443": 200, "three.a.test": 404, "b.test": 404, "own.a.test": 421, "raw.a.test": 421},
			"own.a.test": {"own.a.test": 200, "one.a.test": 421, "b.test": 404},
			"b.test":     {"one.a.test": 0},
		} {
			w := l.dialTLSWire(&tls.Config{ServerName: serverName, InsecureSkipVerify: true})
			for host, status := range statuses {
				expect(l, host+" on a connection for "+serverName, w.askHost(host).StatusCode, status)
			}
		}
	})
}

func TestTLSToBackendsIsVerifiedUnlessThatIsWaived(t *testing.T) {
	for _, protocol := range []gateway.BackendProtocol{gateway.HTTP1, gateway.HTTP2} {
		inLab(t, func(l *lab) {
			ours, theirs := newTestAuthority("ours"), newTestAuthority("theirs")
			own, host := ours.issueFor("gateway"), l.net.Host("secure")
			listener := must(host.Listen(l.Context(), "tcp", ":8443"))

			server := &http.Server{
				TLSConfig: &tls.Config{
					Certificates: []tls.Certificate{ours.issueFor("db.test", host.Addr().String())},
					ClientCAs:    ours.Pool(), ClientAuth: tls.RequireAndVerifyClientCert,
				},
				Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					fmt.Fprint(w, r.Proto[:6], " ", r.TLS.ServerName, " ", r.TLS.PeerCertificates[0].Subject.CommonName)
				}),
				ErrorLog: discardedLog,
			}

			go server.ServeTLS(listener, "", "")
			defer server.Close()

			l.serve()
			const refused = "Service Unavailable\n"
			version := string(protocol[:6])
			for i, c := range []struct {
				tls  gateway.BackendTLS
				want string
			}{
				{gateway.BackendTLS{ServerName: "db.test", RootCAs: ours.pem, Certificate: &own}, version + " db.test gateway"},
				{gateway.BackendTLS{RootCAs: ours.pem, Certificate: &own}, version + "  gateway"},
				{gateway.BackendTLS{ServerName: "x.test", SubjectAltNames: []string{"y.test", "db.test"}, RootCAs: ours.pem, Certificate: &own}, version + " x.test gateway"},
				{gateway.BackendTLS{ServerName: "x.test", InsecureSkipVerify: true, Certificate: &own}, version + " x.test gateway"},
				{gateway.BackendTLS{ServerName: "x.test", Certificate: &own}, refused},
				{gateway.BackendTLS{ServerName: "db.test", RootCAs: ours.pem}, refused},
				{gateway.BackendTLS{ServerName: "x.test", RootCAs: ours.pem, Certificate: &own}, refused},
				{gateway.BackendTLS{ServerName: "db.test", RootCAs: theirs.pem, Certificate: &own}, refused},
				{gateway.BackendTLS{ServerName: "db.test", SubjectAltNames: []string{"y.test"}, RootCAs: ours.pem, Certificate: &own}, refused},
				{gateway.BackendTLS{SubjectAltNames: []string{"db.test"}, RootCAs: theirs.pem, Certificate: &own}, refused},
			} {
				l.setSpec(gateway.Spec{Routes: []gateway.Route{{Name: "all", Backends: []gateway.Backend{
					{Addrs: []string{listener.Addr().String()}, Protocol: protocol, TLS: &c.tls},
				}}}})
				for range 2 {
					expect(l, fmt.Sprint(protocol, " case ", i), l.get("/").text, c.want)
				}
			}
		})
	}
}

var discardedLog = log.New(io.Discard, "", 0)
