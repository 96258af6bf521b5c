package certs_test

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"log/slog"
	"math/big"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
)

func TestMain(m *testing.M) { leak.Main(m) }

func authority(t *testing.T) (a *certs.Authority, pem, key []byte) {
	t.Helper()
	a, err := certs.NewAuthority("ca", time.Hour)
	if err != nil {
		t.Fatal(err)
	}

	pem, key, err = a.PEM()
	if err != nil {
		t.Fatal(err)
	}

	return a, pem, key
}

func TestIssue(t *testing.T) {
	a, pem, key := authority(t)
	again, err := certs.ParseAuthority(pem, key)
	if err != nil {
		t.Fatal(err)
	}

	for _, from := range []*certs.Authority{a, again} {
		cert, key, err := from.Issue("n1", time.Hour, "127.0.0.1", "host.example")
		if err != nil {
			t.Fatal(err)
		}

		pair, err := tls.X509KeyPair(cert, key)
		if err != nil {
			t.Fatal(err)
		}

		for _, role := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
			_, err := pair.Leaf.Verify(x509.VerifyOptions{Roots: a.Pool(), KeyUsages: []x509.ExtKeyUsage{role}})
			if err != nil {
				t.Error(err)
			}
		}

		if got := certs.Names(pair.Leaf); !slices.Equal(got, []string{"n1", "host.example"}) {
			t.Errorf("names %q", got)
		}
		if err := pair.Leaf.VerifyHostname("127.0.0.1"); err != nil {
			t.Error(err)
		}
	}

	if cert, key, err := a.Issue("n1", time.Hour); err != nil {
		t.Error(err)
	} else if _, err := certs.ParseAuthority(cert, key); err == nil {
		t.Error("a node's certificate was taken for an authority's")
	}
}

// Verify rejects certificates that are from another CA, expired, or not valid for servers.
func TestVerify(t *testing.T) {
	a, _, _ := authority(t)
	other, _, _ := authority(t)
	for what, c := range map[string]struct {
		by   *certs.Authority
		life time.Duration
		ok   bool
	}{"good": {a, time.Hour, true}, "foreign": {other, time.Hour, false}, "expired": {a, -time.Minute, false}} {
		cert, key, err := c.by.Issue("n", c.life)
		if err != nil {
			t.Fatal(err)
		}

		pair, err := tls.X509KeyPair(cert, key)
		if err != nil {
			t.Fatal(err)
		}

		_, err = certs.Verify(&tls.Config{RootCAs: a.Pool()}, []*x509.Certificate{pair.Leaf})
		if (err == nil) != c.ok {
			t.Errorf("%s: %v", what, err)
		}

		late := &tls.Config{RootCAs: a.Pool(), Time: func() time.Time { return time.Now().Add(2 * time.Hour) }}
		if _, err = certs.Verify(late, []*x509.Certificate{pair.Leaf}); err == nil {
			t.Errorf("%s was good two hours later", what)
		}
	}
}

func TestLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		path := func(name string) string { return filepath.Join(dir, name) }
		write := func(name string, b []byte) {
			t.Helper()
			if err := os.WriteFile(path(name), b, 0o600); err != nil {
				t.Fatal(err)
			}
		}

		a, capem, _ := authority(t)
		_, capem2, _ := authority(t)

		c1, k1, err := a.Issue("one", time.Hour)
		if err != nil {
			t.Fatal(err)
		}

		c2, k2, err := a.Issue("two", time.Hour)
		if err != nil {
			t.Fatal(err)
		}

		write("crt", c1)
		write("key", k1)
		write("ca", capem)
		var log bytes.Buffer

		cfg, err := certs.Load(path("crt"), path("key"), path("ca"), slog.New(slog.NewTextHandler(&log, nil)))
		if err != nil {
			t.Fatal(err)
		}

		is := func(name string, pools int) {
			t.Helper()
			now, err := cfg.GetConfigForClient(nil)
			if err != nil {
				t.Fatal(err)
			}

			if got := now.Certificates[0].Leaf.Subject.CommonName; got != name {
				t.Errorf("it is %q, want %q", got, name)
			}

			//nolint:staticcheck // Subjects is complete: the pool is not the system's
			if got := len(now.RootCAs.Subjects()); got != pools || len(now.ClientCAs.Subjects()) != pools {
				t.Errorf("%d authorities, want %d", got, pools)
			}
		}

		later := func() { time.Sleep(time.Second) }
		is("one", 1)
		write("crt", c2)
		is("one", 1) // the files are checked at most once per second
		later()
		is("one", 1) // the key still belongs to the old certificate
		later()
		is("one", 1)
		if n := strings.Count(log.String(), "could not be read"); n != 1 {
			t.Errorf("that was logged %d times", n)
		}

		write("key", k2)
		later()
		is("two", 1)
		write("ca", append(slices.Clone(capem), capem2...))
		later()
		is("two", 2)
		write("ca", append(slices.Clone(capem), capem2[:len(capem2)-20]...)) // half written
		later()
		is("two", 2)
		if err := os.Remove(path("crt")); err != nil {
			t.Fatal(err)
		}

		later()
		is("two", 2)
		write("crt", c2)
		write("ca", capem)
		later()
		is("two", 1)
		if n := strings.Count(log.String(), "certificates were replaced"); n != 3 {
			t.Errorf("a replacement was logged %d times", n)
		}
	})
}

// An expired certificate is loaded with a warning, because it may be replaced or the clock corrected.
func TestLoadFilesAsWindowsSavesThem(t *testing.T) {
	a, capem, _ := authority(t)
	cert, key, err := a.Issue("n", time.Hour)
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	path := func(name string) string { return filepath.Join(dir, name) }
	for name, text := range map[string][]byte{"ca": capem, "crt": cert, "key": key} {
		saved := "\ufeff" + strings.ReplaceAll(string(text), "\n", "\r\n")
		if err := os.WriteFile(path(name), []byte(saved), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	if _, err := certs.Load(path("crt"), path("key"), path("ca"), slog.New(slog.DiscardHandler)); err != nil {
		t.Error(err)
	}
}

func TestLoadExpired(t *testing.T) {
	dir := t.TempDir()
	path := func(name string) string { return filepath.Join(dir, name) }
	a, capem, _ := authority(t)
	for life, warnings := range map[time.Duration]int{time.Hour: 0, -time.Hour: 1} {
		cert, key, err := a.Issue("n", life)
		if err != nil {
			t.Fatal(err)
		}

		for name, b := range map[string][]byte{"ca": capem, "crt": cert, "key": key} {
			if err := os.WriteFile(path(name), b, 0o600); err != nil {
				t.Fatal(err)
			}
		}

		var log bytes.Buffer
		_, err = certs.Load(path("crt"), path("key"), path("ca"), slog.New(slog.NewTextHandler(&log, nil)))
		if err != nil {
			t.Error(err)
		}

		if n := strings.Count(log.String(), "not valid now"); n != warnings {
			t.Errorf("good for %v: %d warnings", life, n)
		}
	}
}

// A node's certificate must allow both client and server use. One without extended key usage does.
func TestBadUsage(t *testing.T) {
	pub, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}

	server, client := x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth
	for _, c := range []struct {
		usage []x509.ExtKeyUsage
		want  string
	}{
		{nil, ""}, {[]x509.ExtKeyUsage{server, client}, ""}, {[]x509.ExtKeyUsage{x509.ExtKeyUsageAny}, ""},
		{[]x509.ExtKeyUsage{server}, "not for clients"}, {[]x509.ExtKeyUsage{client}, "not for servers"},
	} {
		x := &x509.Certificate{
			SerialNumber: big.NewInt(1),
			Subject:      pkix.Name{CommonName: "n"},
			NotAfter:     time.Now().Add(time.Hour),
			ExtKeyUsage:  c.usage,
		}

		der, err := x509.CreateCertificate(rand.Reader, x, x, pub, key)
		if err != nil {
			t.Fatal(err)
		}

		cfg := &tls.Config{
			Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}},
			RootCAs:      x509.NewCertPool(),
		}
		if got := certs.Bad(cfg, "n"); (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("usage %v: %q, want %q", c.usage, got, c.want)
		}
	}
}

func TestLoadFails(t *testing.T) {
	dir := t.TempDir()
	path := func(name string) string { return filepath.Join(dir, name) }
	a, capem, cakey := authority(t)

	cert, key, err := a.Issue("n", time.Hour)
	if err != nil {
		t.Fatal(err)
	}

	for name, b := range map[string][]byte{
		"ca":    capem,
		"cakey": cakey,
		"crt":   cert,
		"key":   key,
		"empty": nil,
		"text":  []byte("hello"),
	} {
		if err := os.WriteFile(path(name), b, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	for _, c := range [][3]string{
		{"none", "key", "ca"}, {"crt", "none", "ca"}, {"crt", "key", "none"}, {"crt", "cakey", "ca"},
		{"crt", "key", "empty"}, {"crt", "key", "text"}, {"crt", "key", "key"},
	} {
		if _, err := certs.Load(path(c[0]), path(c[1]), path(c[2]), nil); err == nil {
			t.Errorf("%q were loaded", c)
		}
	}

	if _, err := certs.Load(path("crt"), path("key"), path("ca"), nil); err != nil {
		t.Error(err)
	}
}
