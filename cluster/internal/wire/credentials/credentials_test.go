package credentials

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/keyring"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/raftstore"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func openKeeper(dir string) (*Keeper, error) {
	return Open(Config{
		Dir:      dir,
		Cluster:  "cluster",
		Node:     "n1",
		Patience: time.Second,
		Logger:   slog.New(slog.DiscardHandler),
	})
}

func foundKeeper(t testing.TB) *Keeper {
	dir := t.TempDir()
	must(Found(dir))
	return must(openKeeper(dir))
}

// copyFormat1 returns a directory in format version 1. It was written once, and must not be written again. Its keys are
// of no cluster.
func copyFormat1(t testing.TB) string {
	dir := t.TempDir()
	must(0, os.CopyFS(dir, os.DirFS("testdata/format1")))
	return dir
}

func TestFormat1Opens(t *testing.T) {
	dir := copyFormat1(t)
	read := func(name string) []byte { return must(os.ReadFile(filepath.Join(dir, name))) }
	a, grants := must(openKeeper(dir)).snapshot()
	token := must(trust.ParseToken(string(read("token"))))

	_, first, _ := a.Lineage[:1].Current()
	if len(a.Lineage) != 2 || len(grants) != 3 || !grants["forgotten"].Revoked || grants[token.ID()].Name != "ops" ||
		!first.Equal(token.Authority) {
		t.Errorf("%d generations; %+v", len(a.Lineage), grants)
	}

	stored := trust.DecodeAuthority(read("row.json")).Unlock(keyring.FromSeed(make([]byte, keyring.SeedSize)))
	if stored == nil || !stored.Key.Equal(a.Key) {
		t.Error("the row does not have the authority")
	}
}

func TestADamagedOrLaterFileIsRefused(t *testing.T) {
	dir := copyFormat1(t)
	path := filepath.Join(dir, authorityFile)
	good := must(os.ReadFile(path))
	for _, bad := range [][]byte{
		nil,
		good[:len(good)/2],
		bytes.Replace(good, []byte(`"seed":"`), []byte(`"seed":"AAAA`), 1),
	} {
		must(0, os.WriteFile(path, bad, 0o600))
		if _, err := openKeeper(dir); err == nil || !strings.Contains(err.Error(), path) || !Exist(dir) {
			t.Errorf("%d bytes: %v", len(bad), err)
		}
	}

	must(0, os.WriteFile(path, []byte(`{"version": 2, "lineage": 7}`), 0o600))
	if _, err := openKeeper(dir); !errors.Is(err, raftstore.ErrVersion) {
		t.Error(err)
	}
}

func TestAServersCertificateAlwaysHasHalfItsLifeLeft(t *testing.T) {
	k := foundKeeper(t)
	synctest.Test(t, func(t *testing.T) {
		issued := map[string]bool{}
		for range 365 {
			own := must(k.currentCertificate()).Certificate.Certificate[0]
			leaf := must(x509.ParseCertificate(own))
			issued[string(own)] = true
			if time.Until(leaf.NotAfter) < trust.CertificateLife/2 {
				t.Fatalf("on %v it ends on %v", time.Now(), leaf.NotAfter)
			}
			time.Sleep(24 * time.Hour)
		}

		if len(issued) != 9 {
			t.Errorf("%d certificates in a year", len(issued))
		}
	})
}

func TestAClientsCertificateCountsOnlyWithItsToken(t *testing.T) {
	k, key := foundKeeper(t), trust.PublicKey(trust.NewKey())
	synctest.Test(t, func(t *testing.T) {
		a, _ := k.snapshot()
		leaf := must(x509.ParseCertificate(must(a.Issue(trust.Client, "ops", key, time.Now()))))
		k.learn(nil, trust.Grants{
			trust.KeyID(key): {Role: trust.Client, Name: "ops", Token: true, Expires: time.Now().Add(time.Hour)},
		})

		for day := range 90 {
			k.learn(nil, nil)
			if (k.admitPeer(nil, leaf) == nil) != (day == 0) {
				t.Fatalf("on day %d: %v", day, k.admitPeer(nil, leaf))
			}
			time.Sleep(24 * time.Hour)
		}
	})
}

// connect returns a Dialer whose connections go to serve.
func connect(t testing.TB, serve func(net.Conn)) Dialer {
	network := memnet.New(memnet.Config{})
	host := network.Host("server")
	l := must(host.Listen(context.Background(), "tcp", host.Addr().String()+":1"))
	t.Cleanup(func() { network.Close() })

	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			serve(c)
			c.Close()
		}
	}()

	return func(ctx context.Context, _ string) (net.Conn, error) {
		return host.DialContext(ctx, "tcp", l.Addr().String())
	}
}

func TestATokenIsProvedOnlyToAServerOfItsAuthority(t *testing.T) {
	ours, theirs, key := must(trust.NewAuthority(nil)), must(trust.NewAuthority(nil)), trust.NewKey()
	issue := func(a *trust.Authority, role trust.Role) []byte {
		return must(a.Issue(role, "n1", trust.PublicKey(key), time.Now()))
	}

	for name, c := range map[string]struct {
		chain  [][]byte
		proved bool
	}{
		"a server":                     {[][]byte{issue(ours, trust.Server), ours.Certificate.Raw}, true},
		"another cluster":              {[][]byte{issue(theirs, trust.Server), theirs.Certificate.Raw}, false},
		"one that shows our authority": {[][]byte{issue(theirs, trust.Server), theirs.Certificate.Raw, ours.Certificate.Raw}, false},
		"a client of ours":             {[][]byte{issue(ours, trust.Client), ours.Certificate.Raw}, false},
	} {
		seen := make(chan int, 1)
		dial := connect(t, func(raw net.Conn) {
			s := tls.Server(raw, &tls.Config{
				Certificates: []tls.Certificate{{Certificate: c.chain, PrivateKey: key}},
				ClientAuth:   tls.RequestClientCert,
			})
			_ = s.Handshake()
			seen <- len(s.ConnectionState().PeerCertificates)
		})

		_, err := asker{
			dial:      dial,
			patience:  time.Minute,
			authority: trust.PublicKey(ours.Key),
			key:       trust.NewKey(),
		}.ask(t.Context(), "")
		if proved := <-seen > 0; proved != c.proved || errors.Is(err, trust.ErrOtherCluster) == c.proved {
			t.Errorf("%s: it has seen the token's key: %v; %v", name, proved, err)
		}
	}
}

// FuzzRequest has the holder of a client's token ask anything. It must never get what a server gets.
func FuzzRequest(f *testing.F) {
	r, key := Replica{Keeper: foundKeeper(f)}, trust.PublicKey(trust.NewKey())
	r.learn(nil, trust.Grants{
		trust.KeyID(key): {Role: trust.Client, Name: "ops", Token: true, Expires: time.Now().Add(24 * time.Hour)},
	})
	f.Add(must(json.Marshal(request{Cluster: "cluster", Name: "n1", Key: make([]byte, ed25519.PublicKeySize)})))
	f.Add([]byte(`{"worker": true}`))

	f.Fuzz(func(t *testing.T, line []byte) {
		var q request
		if json.Unmarshal(line, &q) != nil {
			return
		}

		reply, err := r.answerRequest(t.Context(), key, q)
		if q.Worker && errors.Is(err, trust.ErrUnknown) {
			return
		} else if err != nil || reply.Server != nil {
			t.Fatal(err, len(reply.Server))
		}

		leaf := must(x509.ParseCertificate(reply.Client[0]))
		role, _ := trust.Describe(leaf)
		if role != trust.Client || leaf.Subject.CommonName != "ops" || !key.Equal(leaf.PublicKey) ||
			len(leaf.ExtKeyUsage) != 1 {
			t.Errorf("it is given %v", leaf.Subject)
		}
	})
}

func FuzzAnswer(f *testing.F) {
	a := must(trust.NewAuthority(nil))
	f.Add(must(json.Marshal(answer{
		Server: encodeAuthority(a, trust.Grants{"a": {}}),
		Client: [][]byte{nil, a.Certificate.Raw},
	})))
	f.Add([]byte(`{"refusal": "revoked", "field": "Name", "client": []}`))

	f.Fuzz(func(t *testing.T, line []byte) {
		var reply answer
		if json.Unmarshal(line, &reply) != nil || reply.err() != nil {
			return
		}
		_ = new(Client).acceptAnswer(reply)
		a, _, err := decodeAuthority(reply.Server)
		if err == nil && !trust.PublicKey(a.Key).Equal(a.Certificate.PublicKey) {
			t.Error("an authority with another's key is accepted")
		}
	})
}
