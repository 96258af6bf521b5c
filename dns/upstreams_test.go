package dns

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	mdns "github.com/miekg/dns"
)

// serveForwarder serves routes on a host, and forwards all other names for the hosts client, server and peer.
func serveForwarder(t *testing.T, n *memnet.Net, host string, cfg ForwardConfig, routes map[string]Source) *Forwarder {
	t.Helper()
	cfg.Network = n.Host(host)

	f, err := NewForwarder(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })

	routes["."] = f
	server := Config{Network: cfg.Network, Listen: []string{":53"}, Routes: routes}
	for _, h := range []string{"client", "server", "peer"} {
		server.Recursion = append(server.Recursion, hostPrefix(n.Host(h))...)
	}

	srv, err := Open(server)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { srv.Close() })

	return f
}

func upstreamAt(n *memnet.Net, host string) []netip.AddrPort {
	return []netip.AddrPort{netip.AddrPortFrom(n.Host(host).Addr(), 53)}
}

func TestSpecialUseNamesStayLocal(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		up, _ := startUpstream(t, n, "up", "localhost.", map[string]string{"*": "192.0.2.66"})
		_, tor := startUpstream(t, n, "tor", "onion.", map[string]string{"routed": "192.0.2.9"})
		z := loadedZone(t, "self CNAME localhost.\nhidden CNAME x.onion.\n")
		serveForwarder(t, n, "server", ForwardConfig{Upstreams: upstreamAt(n, "up")}, map[string]Source{
			"corp.test":    z,
			"routed.onion": startForwarder(t, n, tor),
		})

		for question, want := range map[string]string{
			"localhost. A":        "NOERROR 127.0.0.1",
			"a.b.LocalHost. AAAA": "NOERROR ::1",
			"localhost. MX":       "NOERROR",
			`a\032b.localhost. A`: "NOERROR 127.0.0.1",
			"x.ONION. A":          "NXDOMAIN",
			"onion. ANY":          "NXDOMAIN",
			"routed.onion. A":     "NOERROR 192.0.2.9",
			"self.corp.test. A":   "NOERROR 127.0.0.1 localhost.",
			"hidden.corp.test. A": "NXDOMAIN x.onion.",
		} {
			wantAnswer(t, n, "client", question, want)
		}

		if got := up.Stats().UDP; got != 0 {
			t.Errorf("%d queries went upstream", got)
		}

		for _, name := range []string{"localhost.test.", "redonion.", `x\005onion.`} {
			wantAnswer(t, n, "client", name+" A", "REFUSED") // by the upstream
		}
	})
}

func TestReverseFallthrough(t *testing.T) {
	for on, want := range map[bool]string{true: "NOERROR printer.corp.test.", false: "NXDOMAIN"} {
		runInMemory(t, func(t *testing.T, n *memnet.Net) {
			outside := newZone(t, ZoneConfig{Origin: "in-addr.arpa"})
			z := newZone(t, ZoneConfig{
				Reverse:            []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")},
				ReverseFallthrough: on,
			})
			serveForwarder(t, n, "peer", ForwardConfig{Upstreams: upstreamAt(n, "nobody")},
				map[string]Source{"in-addr.arpa": outside})
			serveForwarder(t, n, "server", ForwardConfig{Upstreams: upstreamAt(n, "peer")}, map[string]Source{
				"cluster.local":   z,
				"10.in-addr.arpa": z,
			})
			if err := outside.Load(strings.NewReader("* PTR printer.corp.test.")); err != nil {
				t.Fatal(err)
			}

			wantAnswer(t, n, "client", "1.0.0.10.in-addr.arpa. PTR", "SERVFAIL")
			if err := z.Apply([]clusterparts.Service{webService("10.0.0.1")}); err != nil {
				t.Fatal(err)
			}

			wantAnswer(t, n, "client", "1.0.0.10.in-addr.arpa. PTR", "NOERROR "+webName)
			wantAnswer(t, n, "client", "2.0.0.10.in-addr.arpa. PTR", want)
			wantAnswer(t, n, "stranger", "2.0.0.10.in-addr.arpa. PTR", "NXDOMAIN")
			wantAnswer(t, n, "client", "x.y.pod.cluster.local. A", "NXDOMAIN")
		})
	}
}

func TestForwardingLoopIsNamed(t *testing.T) {
	for _, next := range []string{"server", "peer"} {
		runInMemory(t, func(t *testing.T, n *memnet.Net) {
			var log logBuffer
			up := upstreamAt(n, next)
			f := serveForwarder(t, n, "server", ForwardConfig{Upstreams: up, Logger: log.newLogger()},
				map[string]Source{})
			serveForwarder(t, n, "peer", ForwardConfig{Upstreams: upstreamAt(n, "server")}, map[string]Source{
				"cluster.local": webZone(t),
			})
			wantAnswer(t, n, "client", "a.test. A", "SERVFAIL")
			wantAnswer(t, n, "client", "b.test. A", "SERVFAIL")
			log.wantOnce(t, "forwarding loop", fmt.Sprint("upstream=", up[0], " name=a.test."))
			if st := f.Stats(); !st.Upstreams[up[0]].Loop {
				t.Errorf("%+v", st)
			}

			if next == "peer" {
				wantAnswer(t, n, "client", webName+" A", "NOERROR 10.0.0.1")
			}

			time.Sleep(time.Minute)
			if st := f.Stats(); st.Upstreams[up[0]].Loop || st.Asked > 10 {
				t.Errorf("queries still circle: %+v", st)
			}
		})
	}
}

func TestResolvConfIsFollowed(t *testing.T) {
	file := filepath.Join(t.TempDir(), "resolv.conf")
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		rewrite := func(text string) {
			synctest.Wait() // for a read that is due at this instant
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			time.Sleep(5 * time.Second)
		}

		_, home := startUpstream(t, n, "home", "test.", map[string]string{"*": "192.0.2.1"})
		_, office := startUpstream(t, n, "office", "test.", map[string]string{"*": "192.0.2.2"})
		rewrite("search test\n")

		for _, path := range []string{file, file + ".missing", filepath.Dir(file)} {
			_, err := NewForwarder(ForwardConfig{ResolvConf: path, Network: n.Host("server")})
			if field, ok := errors.AsType[*clusterparts.FieldError](err); !ok || field.Path != "ResolvConf" {
				t.Errorf("%s: %v", path, err)
			}
		}

		rewrite(fmt.Sprint("nameserver nonsense\nnameserver ", home.Addr()))
		var log logBuffer
		f := serveForwarder(t, n, "server", ForwardConfig{ResolvConf: file, Logger: log.newLogger()},
			map[string]Source{})
		time.Sleep(10 * time.Second)

		for i, step := range []struct{ text, want string }{
			{"", "192.0.2.1"},
			{fmt.Sprint("nameserver ", office), "192.0.2.2"},
			{fmt.Sprint("nameserver ", home), "192.0.2.1"},
		} {
			rewrite(step.text)
			wantAnswer(t, n, "client", fmt.Sprint(i, ".test. A"), "NOERROR "+step.want)
			if st := f.Stats(); len(st.Upstreams) != 1 || st.ResolvConfFailed != (step.text == "") {
				t.Errorf("%q: %+v", step.text, st)
			}
		}

		log.wantOnce(t, "line 1", "keeping the previous upstreams")
	})
}

func TestForwardOverTLS(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		serverTLS, clientTLS := newTLSConfigs(t)
		up, err := Open(Config{
			Network: tlsNetwork{n.Host("up"), serverTLS},
			Listen:  []string{":53"},
			Routes:  map[string]Source{".": loadedZone(t, "* A 192.0.2.1")},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer up.Close()

		f := serveForwarder(t, n, "server", ForwardConfig{Upstreams: up.Addrs(), TLS: clientTLS}, map[string]Source{})
		var clients sync.WaitGroup
		for i := range 100 {
			clients.Go(func() { wantAnswer(t, n, "client", fmt.Sprint(i, ".corp.test. A"), "NOERROR 192.0.2.1") })
		}

		clients.Wait()
		if st := f.Stats().Upstreams[up.Addr()]; st.Asked != 100 || st.RTT == 0 || up.Stats().TCPConns != 1 {
			t.Errorf("%+v, %+v", st, up.Stats())
		}

		var log logBuffer
		wrong := serveForwarder(t, n, "peer", ForwardConfig{
			Upstreams: up.Addrs(),
			TLS:       &tls.Config{RootCAs: clientTLS.RootCAs, ServerName: "other.test"},
			Logger:    log.newLogger(),
		}, map[string]Source{})

		wrong.resolveAsync(up, question{name: []byte("\x04corp\x04test\x00"), qtype: typeA}, func([]byte) {})
		time.Sleep(2 * time.Second)
		log.wantOnce(t, "not other.test")

		st := wrong.Stats()
		if st.Failed != 1 || !st.Upstreams[up.Addr()].TLSFailed || up.Stats().UDP != 0 || up.Stats().TCP != 100 {
			t.Errorf("with a wrong certificate: %+v, %+v", st, up.Stats())
		}
	})
}

func TestRelativeResolvConf(t *testing.T) {
	t.Chdir(t.TempDir())
	elsewhere := t.TempDir()

	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		mustSucceed(t, os.WriteFile("resolv.conf", fmt.Append(nil, "nameserver ", n.Host("up").Addr()), 0o600))
		f := serveForwarder(t, n, "server", ForwardConfig{ResolvConf: "resolv.conf"}, map[string]Source{})

		t.Chdir(elsewhere)
		time.Sleep(5 * time.Second)
		if f.Stats().ResolvConfFailed {
			t.Error("the file is lost after a change of directory")
		}
	})
}

// stalledResolver answers no query.
type stalledResolver struct{}

func (stalledResolver) Resolve(ctx context.Context, _ netip.AddrPort, _ []byte) ([]byte, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// No query uses UDP, and slow names delay no others at an upstream that answers each connection in order.
func TestForceTCP(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		up, err := Open(Config{
			Network: n.Host("up"),
			Listen:  []string{":53"},
			Routes:  map[string]Source{".": loadedZone(t, "* A 192.0.2.1"), "slow.": Custom(stalledResolver{})},
		})
		mustSucceed(t, err)
		defer up.Close()

		f := serveForwarder(t, n, "server", ForwardConfig{Upstreams: up.Addrs(), ForceTCP: true}, map[string]Source{})
		var clients sync.WaitGroup
		for i := range 4 {
			clients.Go(func() { askFrom(t, n, "client", questionA(fmt.Sprint(i, ".slow."))) })
		}
		clients.Wait()

		for i := range 50 {
			clients.Go(func() { wantAnswer(t, n, "client", fmt.Sprint(i, ".corp.test. A"), "NOERROR 192.0.2.1") })
		}
		clients.Wait()

		if st := up.Stats(); st.UDP != 0 || st.TCPConns > 8 || f.Stats().Upstreams[up.Addr()].RTT == 0 {
			t.Errorf("%+v, %+v", st, f.Stats())
		}
	})
}

func TestForceTCPWithOneAnswerPerConnection(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		l, err := n.Host("up").Listen(t.Context(), "tcp", ":53")
		mustSucceed(t, err)
		defer l.Close()

		go func() {
			for c, err := l.Accept(); err == nil; c, err = l.Accept() {
				conn := &mdns.Conn{Conn: c}
				if q, err := conn.ReadMsg(); err == nil {
					conn.WriteMsg(new(mdns.Msg).SetRcode(q, mdns.RcodeNameError))
				}
				time.Sleep(2 * time.Millisecond) // further queries arrive
				c.Close()
			}
		}()

		serveForwarder(t, n, "server", ForwardConfig{Upstreams: upstreamAt(n, "up"), ForceTCP: true},
			map[string]Source{})

		var clients sync.WaitGroup
		for i := range 80 {
			clients.Go(func() { wantAnswer(t, n, "client", fmt.Sprint(i, ".test. A"), "NXDOMAIN") })
		}
		clients.Wait()
		time.Sleep(time.Second) // for the upstream's last connection
	})
}

func TestResolvConfIsAskedInOrder(t *testing.T) {
	file := filepath.Join(t.TempDir(), "resolv.conf")
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		_, public := startUpstream(t, n, "public", "test.", nil)
		office := loadedZone(t, "* A 10.0.0.8")
		slow, err := Open(Config{
			Network: n.Host("office"),
			Listen:  []string{":53"},
			Routes:  map[string]Source{".": office},
			Answered: func(context.Context, netip.Addr, string, []netip.Addr, time.Duration) error {
				time.Sleep(500 * time.Millisecond)
				return nil
			},
		})
		mustSucceed(t, err)
		defer slow.Close()

		mustSucceed(t, os.WriteFile(file, fmt.Append(nil, "nameserver ", public), 0o600))
		f := serveForwarder(t, n, "server", ForwardConfig{ResolvConf: file}, map[string]Source{})
		wantAnswer(t, n, "client", "0.corp.test. A", "NXDOMAIN")

		text := fmt.Append(nil, "nameserver ", n.Host("office").Addr(), "\nnameserver ", public)
		mustSucceed(t, os.WriteFile(file, text, 0o600))
		time.Sleep(3 * time.Second)
		for i := range 50 {
			wantAnswer(t, n, "client", fmt.Sprint(i, ".corp.test. A"), "NOERROR 10.0.0.8")
		}

		mustSucceed(t, office.Set("49", Record{Type: "A", Data: "10.0.0.9"}))
		wantAnswer(t, n, "client", "49.corp.test. A", "NOERROR 10.0.0.8")
		f.FlushCache()
		wantAnswer(t, n, "client", "49.corp.test. A", "NOERROR 10.0.0.9")
	})
}

func TestRecursionAvailableFollowsTheClient(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		z := loadedZone(t, "api A 10.0.0.7\nwww CNAME api\nout CNAME x.custom.\n")
		serveForwarder(t, n, "server", ForwardConfig{Upstreams: upstreamAt(n, "nobody")}, map[string]Source{
			"corp.test":     z,
			"cluster.local": webZone(t),
			"custom":        Custom(delayedResolver(0)),
		})

		for _, name := range []string{
			webName, "api.corp.test.", "www.corp.test.", "no.corp.test.", "out.corp.test.", "x.custom.",
		} {
			for host, want := range map[string]bool{"client": true, "stranger": false} {
				if m := askFrom(t, n, host, questionA(name)); m == nil || m.RecursionAvailable != want {
					t.Errorf("%s for %s: %v", name, host, m)
				}
			}
		}
	})
}
