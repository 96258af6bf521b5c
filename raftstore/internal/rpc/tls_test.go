package rpc

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/memnet"
)

func tlsConfigFor(t *testing.T, trusts, by *certs.Authority, name string, life time.Duration) *tls.Config {
	t.Helper()
	cert, key, err := by.Issue(name, life)
	if err != nil {
		t.Fatal(err)
	}

	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		t.Fatal(err)
	}

	return &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: trusts.Pool()}
}

// A bad certificate is refused and counted, whichever side dials.
func TestPeersCertificates(t *testing.T) {
	withVirtualNetwork(t, func(t *testing.T, n *memnet.Net) {
		ours, foreign := newAuthority(t), newAuthority(t)
		with := func(c *tls.Config) func(*Config) { return func(m *Config) { m.TLS = c } }
		good := listen(t, n, "good", with(tlsConfigFor(t, ours, ours, "good", time.Hour)))

		lenient := func(c *tls.Config) *tls.Config {
			c.InsecureSkipVerify, c.ClientAuth = true, tls.RequestClientCert
			return c
		}

		shared := tlsConfigFor(t, ours, ours, "all", time.Hour)
		shared.ServerName = "all"
		for name, c := range map[string]struct {
			tls *tls.Config
			ok  bool
		}{
			"peer":    {tlsConfigFor(t, ours, ours, "peer", time.Hour), true},
			"lenient": {lenient(tlsConfigFor(t, ours, ours, "lenient", time.Hour)), true},
			"foreign": {tlsConfigFor(t, ours, foreign, "foreign", time.Hour), false},
			"expired": {tlsConfigFor(t, ours, ours, "expired", -time.Minute), false},
			"thief":   {tlsConfigFor(t, ours, ours, "somebody", time.Hour), false},
			"trusts":  {tlsConfigFor(t, foreign, ours, "trusts", time.Hour), false}, // it does not trust us
			"credule": {lenient(tlsConfigFor(t, foreign, ours, "credule", time.Hour)), false},
			"shared":  {shared, false}, // it wants another name of us
			"plain":   {nil, false},
		} {
			x := listen(t, n, name, with(c.tls))
			for _, way := range []string{"in", "out"} {
				a, b := good, x
				if way == "in" {
					a, b = x, good
				}

				before := good.Refusals().Certificate + x.Refusals().Certificate
				out, err := callAndWait(a.ClientFor(b.identity().ID), 1, []byte("x"))
				if (err == nil && string(out) == "x") != c.ok {
					t.Errorf("%s, %s: %v", name, way, err)
				}

				counted := good.Refusals().Certificate + x.Refusals().Certificate - before
				if (counted > 0) == c.ok {
					t.Errorf("%s, %s: counted %d", name, way, counted)
				}

				why := a.RecentRefusal()
				if !c.ok && (!errors.Is(err, ErrCertificate) || !errors.Is(why, ErrCertificate)) {
					t.Errorf("%s, %s: %v, trouble %v", name, way, err, why)
				}
				if name == "plain" && err != nil && !strings.Contains(err.Error(), "TLS, which") {
					t.Errorf("%s: %v", way, err)
				}

				time.Sleep(time.Minute)
				if why := a.RecentRefusal(); why != nil {
					t.Errorf("%s, %s: it still has trouble: %v", name, way, why)
				}
			}
		}

		one := listen(t, n, "one", with(shared))
		two := listen(t, n, "two", with(shared))
		if _, err := callAndWait(one.ClientFor(two.identity().ID), 1, nil); err != nil {
			t.Errorf("two that share a certificate: %v", err)
		}
	})
}

// A peer whose certificate has expired is dialled less and less often, and within seconds once it has a new one.
func TestBadCertificateSlowsDown(t *testing.T) {
	withVirtualNetwork(t, func(t *testing.T, n *memnet.Net) {
		ca := newAuthority(t)
		good := listen(t, n, "good", func(c *Config) { c.TLS = tlsConfigFor(t, ca, ca, "good", time.Hour) })
		var has atomic.Pointer[tls.Config]
		has.Store(tlsConfigFor(t, ca, ca, "lapsed", -time.Minute))

		lapsed := listen(t, n, "lapsed", func(c *Config) {
			c.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
				return has.Load(), nil
			}}
		})

		dials := func(d time.Duration, a, b *testEndpoint) (ok int) {
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
				if _, err := callAndWait(a.ClientFor(b.identity().ID), 1, nil); err == nil {
					ok++
				} else if !errors.Is(err, ErrCertificate) {
					t.Error(err)
				}
			}
			return ok
		}

		for _, way := range [][2]*testEndpoint{{good, lapsed}, {lapsed, good}} {
			before := way[0].Refusals().Certificate
			if ok := dials(time.Minute, way[0], way[1]); ok > 0 {
				t.Error("it was taken")
			}
			if tried := way[0].Refusals().Certificate - before; tried < 10 || tried > 30 {
				t.Errorf("%d handshakes in a minute", tried)
			}

			if way[0].RecentRefusal() == nil {
				t.Error("the reason was forgotten")
			}
		}

		has.Store(tlsConfigFor(t, ca, ca, "lapsed", time.Hour))
		for _, way := range [][2]*testEndpoint{{good, lapsed}, {lapsed, good}} {
			if ok := dials(6*time.Second, way[0], way[1]); ok == 0 {
				t.Error("the new certificate did not help")
			}
		}
	})
}

// A tls.Config's own callbacks for choosing and verifying certificates run in both roles.
func TestConfigsOwnChecks(t *testing.T) {
	withVirtualNetwork(t, func(t *testing.T, n *memnet.Net) {
		ca := newAuthority(t)
		plain := listen(t, n, "plain", func(c *Config) { c.TLS = tlsConfigFor(t, ca, ca, "plain", time.Hour) })
		for name, mod := range map[string]func(c *tls.Config, asked func() error){
			"connection": func(c *tls.Config, asked func() error) {
				c.VerifyConnection = func(cs tls.ConnectionState) error {
					if len(cs.VerifiedChains) == 0 {
						t.Error("nothing was verified before")
					}
					return asked()
				}
			},
			"peer": func(c *tls.Config, asked func() error) {
				c.VerifyPeerCertificate = func(raw [][]byte, chains [][]*x509.Certificate) error {
					if len(raw) == 0 || len(chains) == 0 {
						t.Error("it is not told what was verified")
					}
					return asked()
				}
			},
			"chosen": func(c *tls.Config, asked func() error) {
				cert := c.Certificates[0]
				c.Certificates = nil
				c.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &cert, asked() }
			},
		} {
			var mu sync.Mutex
			times, says := 0, error(nil)
			cfg := tlsConfigFor(t, ca, ca, name, time.Hour)
			mod(cfg, func() error {
				mu.Lock()
				defer mu.Unlock()
				times++
				return says
			})

			x := listen(t, n, name, func(c *Config) { c.TLS = cfg })
			for i, opinion := range []error{nil, errors.New("no")} {
				mu.Lock()
				times, says = 0, opinion
				mu.Unlock()

				time.Sleep(time.Minute)
				out := x.dialOnce(plain)
				in := plain.dialOnce(x)
				mu.Lock()
				if (out == nil) != (i == 0) || (in == nil) != (i == 0) || times < 2 {
					t.Errorf("%s, %v: dialling %v, dialled %v, asked %d times", name, opinion, out, in, times)
				}
				mu.Unlock()
			}
		}
	})
}

// dialOnce makes a connection for calls, and closes it.
func (e *testEndpoint) dialOnce(to *testEndpoint) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	c, err := e.dialAddress(ctx, purposeCall, to.identity().ID, to.Advertise())
	if err != nil {
		return err
	}
	return c.Close()
}

func newAuthority(t *testing.T) *certs.Authority {
	t.Helper()
	a, err := certs.NewAuthority("ca", 24*time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	return a
}
