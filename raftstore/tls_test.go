package raftstore_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func newAuthority(t testing.TB) *certs.Authority {
	t.Helper()
	a, err := certs.NewAuthority("ca", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

// tlsConfigFor is a configuration with a certificate of a that trusts a.
func tlsConfigFor(t testing.TB, a *certs.Authority, name string) *tls.Config {
	t.Helper()
	cert, key, err := a.Issue(name, time.Hour)
	if err != nil {
		t.Fatal(err)
	}

	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		t.Fatal(err)
	}

	return &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: a.Pool()}
}

func TestTLS(t *testing.T) {
	scale.Gate(t)

	leak.Check(t)
	good, foreign := newAuthority(t), newAuthority(t)
	ctx := timeoutContext(t, realTimeout)

	var stores []*raftstore.Store
	var join []string
	for i := range 3 {
		name := fmt.Sprint("n", i)
		s := openStore(t, raftstore.Config{
			Name:            name,
			BootstrapExpect: 3,
			Join:            join,
			TLS:             tlsConfigFor(t, good, name),
		})
		stores = append(stores, s)
		join = append(join, s.Addr().String())
	}

	for i, s := range stores {
		mustPut(t, ctx, s, fmt.Sprint(i), "v")
	}

	weak := tlsConfigFor(t, good, "lax")
	weak.ClientAuth = tls.RequestClientCert
	lax := openStore(t, raftstore.Config{Name: "lax", Join: join, TLS: weak})

	nobody, err := tls.Dial("tcp", lax.Addr().String(), &tls.Config{RootCAs: good.Pool(), ServerName: "lax"})
	if err == nil { // with TLS 1.3 the refusal comes with the first read
		_ = nobody.SetDeadline(time.Now().Add(realTimeout))
		_, err = nobody.Read(make([]byte, 1))
		_ = nobody.Close()
	}

	if err == nil || !strings.Contains(err.Error(), "certificate required") {
		t.Errorf("somebody without a certificate: %v", err)
	}

	// Three nodes must be refused: one from another authority, one without TLS, and one with another node's
	// certificate, which GetConfigForClient hides from validation.
	thief := tlsConfigFor(t, good, "n0")
	strangers := map[string]*raftstore.Store{
		"foreign": openStore(t, raftstore.Config{Name: "foreign", Join: join, TLS: tlsConfigFor(t, foreign, "foreign")}),
		"plain":   openStore(t, raftstore.Config{Name: "plain", Join: join}),
		"thief": openStore(t, raftstore.Config{Name: "thief", Join: join, TLS: &tls.Config{
			GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return thief, nil },
		}}),
	}

	for name, s := range strangers {
		var err error
		waitInRealTime(t, name+" is refused", func() bool {
			err = s.WaitReady(timeoutContext(t, 100*time.Millisecond))
			return err == nil || errors.Is(err, raftstore.ErrCertificate)
		})

		if !errors.Is(err, raftstore.ErrNoLeader) || !errors.Is(err, raftstore.ErrCertificate) ||
			s.Stats().Cluster != "" {
			t.Errorf("%s: %v, cluster %q", name, err, s.Stats().Cluster)
		}

		if got := s.Stats().RefusedCertificates; got == 0 {
			t.Errorf("%s counted %d", name, got)
		}
	}

	waitInRealTime(t, "the cluster counts the refusals", func() bool {
		refused := uint64(0)
		for _, s := range stores {
			refused += s.Stats().RefusedCertificates
		}
		return refused >= 3
	})

	begin := time.Now()
	for _, s := range stores {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	}

	t.Log("closed after", time.Since(begin))
}

// Authority and certificates are replaced, one file after the other, under nodes that run.
func TestCertificatesReplaced(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		dir := t.TempDir()
		write := func(name string, b ...[]byte) {
			t.Helper()
			if err := os.WriteFile(filepath.Join(dir, name), bytes.Join(b, nil), 0o600); err != nil {
				t.Fatal(err)
			}
		}

		issue := func(a *certs.Authority, name string) {
			t.Helper()
			cert, key, err := a.Issue(name, time.Hour)
			if err != nil {
				t.Fatal(err)
			}
			write(name+".crt", cert)
			write(name+".key", key)
		}

		pem := func(a *certs.Authority) []byte { cert, _, _ := a.PEM(); return cert }
		old, next := newAuthority(t), newAuthority(t)
		write("ca.crt", pem(old))

		log := &lockedBuffer{}
		c := raftstoretest.Empty(t)
		add := func(by *certs.Authority, expect int) string {
			return c.Add(func(cfg *raftstore.Config) {
				issue(by, cfg.Name)
				in := func(ext string) string { return filepath.Join(dir, cfg.Name+ext) }
				var err error
				cfg.TLS, err = raftstore.LoadTLS(in(".crt"), in(".key"), filepath.Join(dir, "ca.crt"),
					slog.New(slog.NewTextHandler(log, nil)))
				if err != nil {
					t.Fatal(err)
				}
				cfg.BootstrapExpect, cfg.Learner = expect, expect == 0
			})
		}

		a, b := add(old, 2), add(old, 2)
		c.Ready()
		mustPut(t, ctx, c.Node(a), "k", "v")
		term := c.Node(a).Stats().Term

		// A new node joins only if both sides trust the other's authority.
		joins := func(by *certs.Authority, want bool) {
			t.Helper()
			time.Sleep(time.Second) // the files are looked at once a second
			name := add(by, 0)
			err := c.Node(name).WaitReady(timeoutContext(t, 10*time.Second))
			if (err == nil) != want || err != nil && !errors.Is(err, raftstore.ErrCertificate) {
				t.Errorf("one joins: %v", err)
			}
			c.Stop(name)
		}

		joins(next, false)
		write("ca.crt", pem(old), pem(next))
		joins(next, true)
		write(a+".crt", []byte("-----BEGIN nonsense")) // in the middle of a replacement
		joins(old, true)
		issue(next, a)
		issue(next, b)
		write("ca.crt", pem(next))
		joins(next, true)
		joins(old, false)

		mustPut(t, ctx, c.Node(b), "k", "w")
		if now := c.Node(a).Stats().Term; now != term {
			t.Errorf("term %d, before %d: the old connections were lost", now, term)
		}
		for _, line := range []string{"certificates were replaced", "certificates could not be read again"} {
			if !strings.Contains(log.String(), line) {
				t.Errorf("the log does not say that %s", line)
			}
		}
	})
}

func TestBadTLS(t *testing.T) {
	a := newAuthority(t)
	for what, cfg := range map[string]*tls.Config{
		"no certificate": {RootCAs: a.Pool()},
		"no authority":   {Certificates: tlsConfigFor(t, a, "n").Certificates},
		"another's":      tlsConfigFor(t, a, "m"),
	} {
		_, err := raftstore.Open(raftstore.Config{Name: "n", Dir: t.TempDir(), TLS: cfg})
		if got := fieldErrorPaths(err); len(got) != 1 || got[0] != "TLS" {
			t.Errorf("%s: %v", what, err)
		}
	}

	shared := tlsConfigFor(t, a, "shared")
	shared.ServerName = "shared"
	openStore(t, raftstore.Config{Name: "n", TLS: shared})

	_, err := raftstore.LoadTLS("/nonexistent", "/nonexistent", "/nonexistent", nil)
	if !errors.Is(err, os.ErrNotExist) {
		t.Error(err)
	}
}
