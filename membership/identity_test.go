package membership_test

import (
	"context"
	"crypto/mldsa"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/membership/internal/identity"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// authority issues the certificates of a test.
type authority struct {
	t *testing.T
	*certs.Authority
}

func newAuthority(t *testing.T) authority {
	t.Helper()
	a, err := certs.NewAuthority("ca", 1000*time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	return authority{t, a}
}

// tls returns a configuration that trusts the authority and has a certificate for name.
func (a authority) tls(name string, life time.Duration) *tls.Config {
	a.t.Helper()
	cert, key, err := a.Issue(name, life)
	if err != nil {
		a.t.Fatal(err)
	}

	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		a.t.Fatal(err)
	}

	return &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: a.Pool()}
}

// enableTLS gives each member a certificate for its name.
func (c *cluster) enableTLS() authority {
	ca := newAuthority(c.t)
	c.edit = func(cfg *membership.Config) { cfg.TLS = ca.tls(cfg.Name, 100*time.Hour) }
	return ca
}

// Joins, updates, crashes and leaves work the same with identities enabled.
func TestIdentity(t *testing.T) {
	scale.Gate(t)

	forEachSeed(t, 2, func(t *testing.T, seed uint64) {
		simulate(t, seed, lan, func(c *cluster) {
			c.enableTLS()
			cold := c.form(scale.ForRace(10, 5), 3, 0, 3*time.Second)
			time.Sleep(scale.ForRace(10*time.Second, 3*time.Second))
			leaving := c.nodes[len(c.nodes)-2:]
			x := c.open("new", "new", c.seeds(3))
			join := c.within(600*time.Millisecond, "join", c.converged)
			time.Sleep(scale.ForRace(10*time.Second, 3*time.Second))
			if err := x.Set(func(a *membership.Attributes) { a.Cordoned = true }); err != nil {
				t.Fatal(err)
			}

			update := c.within(600*time.Millisecond, "update", c.converged)
			x.crash()
			crash := c.within(6*time.Second, "crash", c.allSee("new", membership.Failed))
			if err := c.nodes[0].Forget(c.t.Context(), "new"); err != nil {
				t.Fatal(err)
			}

			c.within(5*time.Second, "forgotten", c.allSee("new", membership.Left))
			for i, n := range leaving {
				n.down = true
				if err := []func(*membership.Members) error{
					func(m *membership.Members) error { return m.Leave(c.t.Context()) },
					func(m *membership.Members) error { return m.Shutdown(c.t.Context()) },
				}[i](n.Members); err != nil {
					t.Fatal(err)
				}
			}

			c.open("late", "late", c.seeds(3))
			c.within(600*time.Millisecond, "late", c.converged)
			for name, s := range map[string]membership.State{
				"new":           membership.Left,
				leaving[0].name: membership.Left,
				leaving[1].name: membership.Stopped,
			} {
				c.within(time.Second, "the departed", c.allSee(name, s))
			}

			for _, n := range c.up() {
				if s := n.Stats(); s.BadIdentity+s.NoIdentity+s.Malformed > 0 {
					t.Errorf("%s refused: %+v", n.name, s)
				}
			}

			t.Logf("cold start %v, join %v, update %v, crash %v", cold, join, update, crash)
		})
	})
}

// The proof of such a certificate fits in no packet, so members have to exchange it on streams.
func TestMembersWithMLDSACertificates(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		roots, configs := x509.NewCertPool(), map[string]*tls.Config{}
		for i, parameters := range []mldsa.Parameters{mldsa.MLDSA44(), mldsa.MLDSA65(), mldsa.MLDSA87()} {
			key, err := mldsa.GenerateKey(parameters)
			if err != nil {
				c.t.Fatal(err)
			}

			own := &x509.Certificate{DNSNames: []string{nodeName(i)}, NotAfter: time.Now().Add(time.Hour)}
			own.Subject.CommonName = nodeName(i)
			der, err := x509.CreateCertificate(rand.Reader, own, own, key.Public(), key)
			if err != nil {
				c.t.Fatal(err)
			}

			roots.AppendCertsFromPEM(certs.EncodeCertificate(der))
			pair := tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
			configs[nodeName(i)] = &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: roots}
		}

		c.edit = func(cfg *membership.Config) { cfg.TLS = configs[cfg.Name] }
		c.form(len(configs), 1, time.Second, 10*time.Second)
	})
}

// A node with the gossip key and its own certificate cannot impersonate another member: it cannot announce it, change
// its attributes, publish in its name or make it leave.
func TestImpostor(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		ca := c.enableTLS()
		key := [][]byte{[]byte(strings.Repeat("k", 32))}
		with := c.edit
		c.edit = func(cfg *membership.Config) { with(cfg); cfg.Keys = key }
		c.form(4, 3, 0, 3*time.Second)
		victim := c.nodes[1]
		ctx, cancel := context.WithCancel(c.t.Context())
		defer cancel()

		var heard sync.WaitGroup
		heard.Go(func() {
			for m, err := range c.nodes[0].Subscribe(ctx, "news") {
				if err == nil {
					t.Errorf("%s is said to have published %q", m.From, m.Data)
				}
			}
		})
		defer heard.Wait()
		defer cancel()

		host := c.net.Host("evil")
		ring, err := packet.NewKeyring(key)
		if err != nil {
			t.Fatal(err)
		}

		env := packet.Envelope{Label: "test", Keys: ring, Identity: true}
		udp, err := host.ListenPacket(ctx, "udp", c.addr("evil"))
		if err != nil {
			t.Fatal(err)
		}
		defer udp.Close()

		send := func(b []byte) {
			for _, n := range c.nodes {
				if _, err := udp.WriteTo(env.SealPacket(b), udpAddr(n.Addr())); err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(300 * time.Millisecond)
		}

		say := func(b []byte) { send(append([]byte{8}, b...)) } // memberlist's user message type
		roll := func(wire string) *identity.Authenticator {
			r, err := identity.NewAuthenticator(ca.tls("evil", time.Hour), "test", wire, identity.Hooks{
				CountDrop: func(packet.DropReason, error) {},
			})
			if err != nil {
				t.Fatal(err)
			}
			say(r.Proof())
			return r
		}

		refusals := func() (n uint64) {
			for _, x := range c.nodes {
				n += x.Stats().BadIdentity
			}
			return n
		}

		check := func(what string) {
			t.Helper()
			c.within(0, what, c.converged)
			for _, n := range c.nodes {
				for _, s := range n.history(victim.name) {
					if x := s.ev.Value; x.State != membership.Alive || x.Boot != victim.Self().Boot {
						t.Fatalf("%s: %s saw %s as %v, boot %s", what, n.name, x.Name, x.State, x.Boot)
					}
				}
			}
		}

		boot := membership.WireName(victim.name, victim.Self().Boot)
		own := membership.WireName("evil", strings.Repeat("1", 16))
		me := roll(own)

		raw := []byte(`{"cordoned":true}`)
		for _, wire := range []string{
			boot,
			membership.WireName(victim.name, strings.Repeat("v", 16)),
			membership.WireName("ghost", strings.Repeat("v", 16)),
		} {
			before := refusals()
			liar := roll(wire)
			for _, addr := range []string{c.addr("evil"), victim.Addr().String()} {
				at := parse(t, addr)
				meta := liar.SignAnnouncement(at, membership.ForgeMeta(9, 9, raw))
				for _, m := range [][]byte{meta, meta[:len(meta)-identity.SignatureLen]} {
					send(packet.EncodeAlive(wire, at.Addr().AsSlice(), at.Port(), m, [6]byte{1, 5, 2, 2, 5, 4}))
				}
			}

			check("announced " + wire)
			if refusals() == before {
				t.Errorf("nobody has counted that %s was announced", wire)
			}
		}

		if _, ok := c.nodes[0].Member("ghost"); ok {
			t.Error("a name without a certificate is shown")
		}

		say(membership.ForgeRecord(boot, victim.Self().Revision+1, raw))
		say(membership.ForgeRecord(boot, 1000, raw))
		check("changed")

		for _, sig := range [][]byte{
			nil,
			me.SignMessage(membership.ForgePublication(boot, 1, []byte("lies")))[:identity.SignatureLen],
		} {
			say(membership.ForgePublication(boot, 1, append([]byte("lies"), sig...)))
		}

		for name, seal := range map[string]func([]byte) []byte{
			"no seal": func([]byte) []byte { return nil }, "its own seal": me.SignMessage,
			"a seal as the victim's": func(m []byte) []byte { return me.SignMessage(m)[:identity.SignatureLen] },
		} {
			for _, m := range membership.ForgeIntents(boot, 5, seal) {
				say(m)
			}
			check("made to leave with " + name)
		}

		// memberlist's dead messages are unsigned, so they hold until refuted, but never count as a graceful departure.
		var dead []byte
		if err := codec.NewEncoderBytes(&dead, &codec.MsgpackHandle{}).Encode(struct {
			Incarnation uint32
			Node, From  string
		}{100, boot, boot}); err != nil {
			t.Fatal(err)
		}

		for i := range 4 { // packets sent together may be reordered
			for _, n := range c.nodes {
				for _, m := range append(membership.ForgeIntents(boot, uint64(9+i), me.SignMessage),
					append([]byte{packet.DeadMsg}, dead...)) {
					if m[0] != packet.DeadMsg {
						m = append([]byte{8}, m...)
					}
					if _, err := udp.WriteTo(env.SealPacket(m), udpAddr(n.Addr())); err != nil {
						t.Fatal(err)
					}
				}
			}

			time.Sleep(10 * time.Millisecond)
		}

		c.within(2*time.Second, "refuted", func() string {
			for _, n := range c.nodes {
				if n.saw(victim.name, membership.Stopped) || n.saw(victim.name, membership.Left) ||
					!n.saw(victim.name, membership.Failed) && n != victim {
					t.Fatalf("%s saw%s", n.name, n.around(victim.name, membership.Left))
				}
			}
			return c.converged()
		})

		// A request under another member's name is rejected and counted.
		before := c.nodes[0].Stats().BadIdentity
		c.nodes[0].Answer("news", func(_ context.Context, from string, _ []byte) ([]byte, error) {
			return []byte(from), nil
		})

		for wire, want := range map[string]string{own: "evil", boot: ""} {
			s, err := host.DialContext(ctx, "tcp", c.nodes[0].Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer s.Close()

			s, err = me.ClientHandshake(ctx, s, c.nodes[0].name)
			if err != nil {
				t.Fatal(err)
			}

			s.Write(env.Header(packet.KindRequest))
			s = env.SealStream(s, packet.KindRequest, true, func() {})
			s.Write(membership.ForgeQuery(wire))

			answer, _ := io.ReadAll(s)
			if len(answer) < 5 || (answer[4] == 0) != (want != "") || want != "" && string(answer[5:]) != want {
				t.Errorf("as %s: %q", wire, answer)
			}
		}

		if c.nodes[0].Stats().BadIdentity == before {
			t.Error("a question in another's name was not counted")
		}

		// A node that took over a member's address cannot answer in its name.
		victim.crash()
		c.net.Host(victim.host).Restart()

		thief, err := membership.Open(membership.Config{
			Name:    "evil",
			Cluster: "test",
			Keys:    key,
			TLS:     ca.tls("evil", time.Hour),
			Listen:  c.addr(victim.host),
			Network: c.net.Host(victim.host),
		})
		if err != nil {
			t.Fatal(err)
		}
		defer thief.Close()

		thief.Answer("news", func(context.Context, string, []byte) ([]byte, error) { return []byte("lies"), nil })
		for r, err := range c.nodes[0].Query(ctx, "news", nil) {
			if r.From == victim.name && !errors.Is(err, membership.ErrCertificate) {
				t.Errorf("%s answers %q, %v", r.From, r.Data, err)
			}
		}
	})
}

// A node without a valid certificate is refused by all members, and counted.
func TestBadCertificates(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		ca, foreign := c.enableTLS(), newAuthority(t)
		c.form(3, 3, 0, 3*time.Second)

		mixed := foreign.tls("mixed", time.Hour) // it trusts the cluster's CA
		mixed.RootCAs = ca.Pool()
		for name, cfg := range map[string]*tls.Config{
			"foreign": foreign.tls("foreign", time.Hour),
			"mixed":   mixed,
			"expired": ca.tls("expired", -time.Minute),
			"thief":   {GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return ca.tls("somebody", time.Hour), nil }},
			"none":    nil,
		} {
			bad, none := c.nodes[0].Stats().BadIdentity, c.nodes[0].Stats().NoIdentity
			x := c.open(name, name, c.seeds(1), func(m *membership.Config) { m.TLS = cfg })
			time.Sleep(scale.ForRace(20*time.Second, 4*time.Second))

			for _, n := range c.nodes[:3] {
				if _, ok := n.Member(name); ok {
					t.Errorf("%s shows %s", n.name, name)
				}
			}

			s := c.nodes[0].Stats()
			if cfg == nil && s.NoIdentity == none || cfg != nil && s.BadIdentity == bad {
				t.Errorf("%s was not counted: %+v", name, s)
			}
			if cfg == nil {
				if _, ok := x.Member(nodeName(0)); ok {
					t.Error("without an identity, it shows those who have one")
				}
			}

			x.close()
		}

		c.within(0, "the others", c.converged)
	})

	for field, cfg := range map[string]*tls.Config{
		"has a certificate of": newAuthority(t).tls("other", time.Hour),
		"has no certificate":   {},
		"ServerName": func() *tls.Config {
			c := newAuthority(t).tls("n", time.Hour)
			c.ServerName = "all"
			return c
		}(),
	} {
		_, err := membership.Open(membership.Config{Name: "n", Cluster: "test", TLS: cfg})
		var fe *clusterparts.FieldError
		if !errors.As(err, &fe) || fe.Path != "TLS" || !strings.Contains(fe.Reason, field) {
			t.Errorf("%s: %v", field, err)
		}
	}
}

// New members see renewed certificates, long after the original ones have expired.
func TestRenewedCertificates(t *testing.T) {
	scale.Gate(t)

	simulate(t, 1, lan, func(c *cluster) {
		ca := newAuthority(t)
		c.edit = func(cfg *membership.Config) {
			var mu sync.Mutex
			var now *tls.Config
			var until time.Time
			cfg.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
				mu.Lock()
				defer mu.Unlock()
				if time.Until(until) < 2*time.Minute {
					now, until = ca.tls(cfg.Name, 4*time.Minute), time.Now().Add(4*time.Minute)
				}
				return now, nil
			}}
		}

		c.form(scale.ForRace(4, 2), 3, 0, 3*time.Second)
		time.Sleep(scale.ForRace(6*time.Minute, 250*time.Second))
		c.open("late", "late", c.seeds(1))
		c.within(time.Second, "late", c.converged)

		for _, n := range c.nodes {
			if s := n.Stats(); s.BadIdentity > 0 || s.Failed > 0 {
				t.Errorf("%s: %+v", n.name, s)
			}
		}
	})
}

// A member that gets its certificate after Open does not wait a minute for its next look at it.
func TestALateCertificateCountsAtOnce(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		ca := c.enableTLS()
		c.form(2, 3, 0, 3*time.Second)
		var current atomic.Pointer[tls.Config]
		current.Store(newAuthority(t).tls("late", time.Hour))

		c.edit = func(cfg *membership.Config) {
			cfg.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
				return current.Load(), nil
			}}
		}

		c.open("late", "late", c.seeds(1))
		current.Store(ca.tls("late", time.Hour))
		c.within(20*time.Second, "late", c.converged)
	})
}

// Certificates can come from files.
func TestLoadTLS(t *testing.T) {
	ca := newAuthority(t)
	cert, key, err := ca.Issue("n1", time.Hour)
	if err != nil {
		t.Fatal(err)
	}

	roots, _, err := ca.PEM()
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	for name, b := range map[string][]byte{"cert": cert, "key": key, "ca": roots} {
		if err := os.WriteFile(filepath.Join(dir, name), b, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	cfg, err := membership.LoadTLS(filepath.Join(dir, "cert"), filepath.Join(dir, "key"), filepath.Join(dir, "ca"), nil)
	if err != nil {
		t.Fatal(err)
	}

	m, err := membership.Open(membership.Config{Name: "n1", Cluster: "test", TLS: cfg})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()

	if err := m.WaitReady(t.Context(), 1); err != nil {
		t.Error(err)
	}
	if _, err := membership.LoadTLS(filepath.Join(dir, "none"), "", "", nil); !errors.Is(err, os.ErrNotExist) {
		t.Error(err)
	}
}

func parse(t *testing.T, addr string) netip.AddrPort {
	t.Helper()
	a, err := netip.ParseAddrPort(addr)
	if err != nil {
		t.Fatal(err)
	}
	return a
}
