package identity

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/mldsa"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/binary"
	"errors"
	"math/big"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// testMember is an Authenticator that records the calls of its hooks.
type testMember struct {
	*Authenticator
	refused []error
	told    []string
	again   [][]byte
	alive   map[string]bool
}

func authority(t *testing.T) *certs.Authority {
	t.Helper()
	a, err := certs.NewAuthority("ca", 1000*time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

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

func open(t *testing.T, cfg *tls.Config, wire string) *testMember {
	t.Helper()
	e := &testMember{alive: map[string]bool{}}
	var err error

	e.Authenticator, err = NewAuthenticator(cfg, "test", wire, Hooks{
		CountDrop:  func(_ packet.DropReason, err error) { e.refused = append(e.refused, err) },
		LookupBoot: func(wire string) (known, alive bool) { return !strings.HasPrefix(wire, "gone"), e.alive[wire] },
		Broadcast:  func(name string, _ []byte) { e.told = append(e.told, name) },
		Redeliver:  func(p []byte) { e.again = append(e.again, p) },
	})
	if err != nil {
		t.Fatal(err)
	}

	return e
}

var at = netip.MustParseAddrPort("10.0.0.1:7946")

func (e *testMember) judge(wire string, addr netip.AddrPort, meta []byte) bool {
	return e.VerifyAnnouncement(wire, addr.Addr().AsSlice(), addr.Port(), meta, [6]byte{1, 5, 2, 2, 5, 4})
}

// meta encodes a revision and attributes as node metadata, as package membership does.
func meta(rev uint64, attributes string) []byte {
	flags := byte(rev % 2) // flags vary between revisions
	b := binary.BigEndian.AppendUint64([]byte{1, flags, 0, 0, 0, 0}, rev)
	h := crypto.SHA256.New()
	h.Write([]byte(attributes))
	return append(b, h.Sum(nil)[:16]...)
}

func head(kind byte, wire string) []byte { return append([]byte{kind, byte(len(wire))}, wire...) }

// A proof with any key type is accepted by members that trust its CA, and only if it is unmodified.
func TestProof(t *testing.T) {
	ca, foreign := authority(t), authority(t)
	p384, err := ecdsa.GenerateKey(elliptic.P384(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}

	rsaKey, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}

	_, edKey, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}

	keys := map[string]crypto.Signer{"p384": p384, "rsa": rsaKey, "ed25519": edKey}
	for _, parameters := range []mldsa.Parameters{mldsa.MLDSA44(), mldsa.MLDSA65(), mldsa.MLDSA87()} {
		keys[strings.ToLower(parameters.String())], err = mldsa.GenerateKey(parameters)
		if err != nil {
			t.Fatal(err)
		}
	}

	judge := open(t, tlsConfigFor(t, ca, ca, "judge", time.Hour), "judge~1")
	for name, key := range keys {
		own := &x509.Certificate{
			SerialNumber: big.NewInt(1),
			Subject:      pkix.Name{CommonName: name},
			NotAfter:     time.Now().Add(time.Hour),
		}

		der, err := x509.CreateCertificate(rand.Reader, own, own, key.Public(), key)
		if err != nil {
			t.Fatal(err)
		}

		cert, err := x509.ParseCertificate(der)
		if err != nil {
			t.Fatal(err)
		}

		roots := x509.NewCertPool()
		roots.AddCert(cert)
		cfg := &tls.Config{
			Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}},
			RootCAs:      roots,
		}
		a, b := open(t, cfg, name+"~1"), open(t, cfg, name+"~2")
		a.FilterMessage(b.Proof())
		if len(a.refused) > 0 || a.known[name+"~2"] == nil {
			t.Errorf("%s: %v", name, a.refused)
		}

		judge.FilterMessage(b.Proof())
		if judge.known[name+"~2"] != nil {
			t.Errorf("%s: believed without its authority", name)
		}
	}

	good := open(t, tlsConfigFor(t, ca, ca, "good", time.Hour), "good~1")
	for what, x := range map[string]*testMember{
		"foreign":        open(t, tlsConfigFor(t, ca, foreign, "good", time.Hour), "good~2"),
		"another's name": open(t, tlsConfigFor(t, ca, ca, "good", time.Hour), "better~1"),
		"expired":        open(t, tlsConfigFor(t, ca, ca, "good", -time.Minute), "good~3"),
	} {
		before := len(judge.refused)
		judge.FilterMessage(x.Proof())
		if judge.known[x.wire] != nil {
			t.Errorf("%s: believed", what)
		}

		if counted := len(judge.refused) > before; counted == (what == "expired") {
			t.Errorf("%s: counted %v", what, counted) // honest members may relay expired proofs
		} else if counted && !errors.Is(judge.refused[before], ErrCertificate) {
			t.Error(judge.refused[before])
		}
	}

	other := bytes.Replace(good.Proof(), []byte("good~1"), []byte("good~9"), 1)
	judge.FilterMessage(other)

	proof := good.Proof()
	for i := range len(proof) {
		bad := slices.Clone(proof)
		bad[i] ^= 1
		judge.FilterMessage(bad)
		judge.FilterMessage(proof[:i])
	}

	if len(judge.known) != 1 {
		t.Errorf("changed proofs were believed: %d", len(judge.known))
	}

	judge.FilterMessage(proof)
	if judge.known["good~1"] == nil {
		t.Error("the good one was not")
	}
}

// An announcement is held until its proof arrives, and is valid for only one address.
func TestVerifyAnnouncement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := authority(t)
		a := open(t, tlsConfigFor(t, ca, ca, "a", time.Hour), "a~1")
		b := open(t, tlsConfigFor(t, ca, ca, "b", time.Hour), "b~1")

		signedMeta := b.SignAnnouncement(at, meta(1, "x"))
		if a.judge("b~1", at, signedMeta) || len(a.again) > 0 {
			t.Error("believed before its proof came")
		}

		a.FilterMessage(b.Proof())
		if len(a.again) != 1 || a.RedeliveriesDone(time.Now()) {
			t.Errorf("it is not heard again (%d), or not waited for", len(a.again))
		}
		if !a.judge("b~1", at, signedMeta) || !a.RedeliveriesDone(time.Now()) {
			t.Error("not believed, or still waited for")
		}

		for what, ok := range map[string]bool{
			"address": a.judge("b~1", netip.MustParseAddrPort("10.0.0.2:7946"), signedMeta),
			"meta":    a.judge("b~1", at, append([]byte{2}, signedMeta[1:]...)),
			"nothing": a.judge("b~1", at, nil),
		} {
			if ok {
				t.Errorf("with another %s: believed", what)
			}
		}

		if len(a.refused) != 3 {
			t.Error(a.refused)
		}

		// Attributes must match the latest announcement, even if older announcements are replayed.
		record := func(rev byte, text string) []byte {
			return append(append(head(msgAttributes, "b~1"), 0, 0, 0, 0, 0, 0, 0, rev), text...)
		}

		if a.FilterMessage(record(1, "x")) == nil || a.FilterMessage(record(1, "y")) != nil ||
			a.FilterMessage(record(2, "x")) != nil {
			t.Error("other attributes than those announced")
		}
		if !a.judge("b~1", at, b.SignAnnouncement(at, meta(2, "z"))) || !a.judge("b~1", at, signedMeta) ||
			a.FilterMessage(record(2, "z")) == nil {
			t.Error("a former announcement counts")
		}

		// A missing proof is requested with backoff, and a pending announcement expires unless it is repeated.
		asked := 0
		a.judge("c~1", at, signedMeta)
		for range 590 {
			if members := a.dueProofRequests(time.Now()); members["c"] == at {
				asked++
			}
			time.Sleep(100 * time.Millisecond)
		}

		time.Sleep(2 * time.Second)
		a.dueProofRequests(time.Now())
		if asked < 3 || asked > 10 || len(a.pending) > 0 {
			t.Errorf("asked %d times, %d wait", asked, len(a.pending))
		}
	})
}

// Only a member itself can announce that it stops or leaves. Others can ask to forget it if it is not alive, and a
// receiver re-signs that intent with its own key.
func TestIntents(t *testing.T) {
	ca := authority(t)
	a := open(t, tlsConfigFor(t, ca, ca, "a", time.Hour), "a~1")
	b := open(t, tlsConfigFor(t, ca, ca, "b", time.Hour), "b~1")
	c := open(t, tlsConfigFor(t, ca, ca, "c", time.Hour), "c~1")
	a.FilterMessage(b.Proof())
	c.FilterMessage(a.Proof())

	say := func(by *testMember, about string, what byte, seq uint64) []byte {
		m := append(binary.BigEndian.AppendUint64(append(head(msgIntent, about), what), seq), 0, 0, 0, 9)
		return append(m, by.SignMessage(m)...)
	}

	for what := byte(0); what < 4; what++ {
		own, others := say(b, "b~1", what, 1), say(b, "d~1", what, 1)
		if !bytes.Equal(a.FilterMessage(own), own) {
			t.Errorf("%d: its own word is not believed", what)
		}

		heard := a.FilterMessage(others)
		if (heard != nil) != (what == intentForget) {
			t.Errorf("%d: said of another, heard %q", what, heard)
		}
		if heard != nil && c.FilterMessage(heard) == nil { // c knows a, not b
			t.Error("it was not made a's own word")
		}
	}

	older := say(b, "b~1", 1, 1)
	older[len(head(msgIntent, "b~1"))+9+3]++ // its age
	if a.FilterMessage(older) == nil {
		t.Error("an intent that is older now is not believed")
	}
	if a.FilterMessage(say(b, "d~1", intentForget, maxForgetSeq)) != nil {
		t.Error("somebody has the last word on another")
	}

	a.alive["d~1"] = true
	if a.FilterMessage(say(b, "d~1", intentForget, 2)) != nil {
		t.Error("who is alive was forgotten")
	}
	if a.FilterMessage(say(b, "a~1", intentForget, 2)) == nil {
		t.Error("a does not hear that it is given up, and cannot say that it lives")
	}
}

// The proof of a renewed certificate replaces the old proof, but never the reverse.
func TestRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := authority(t)
		now := tlsConfigFor(t, ca, ca, "a", time.Hour)
		a := open(t, &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			return now, nil
		}}, "a~1")

		b := open(t, tlsConfigFor(t, ca, ca, "b", time.Hour), "b~1")
		b.FilterMessage(a.Proof())
		b.FilterMessage(open(t, tlsConfigFor(t, ca, ca, "gone", time.Hour), "gone~1").Proof())
		old := a.Proof()
		time.Sleep(2 * time.Minute)
		a.renewAndPrune(time.Now())
		if len(a.told) > 0 {
			t.Error("told what all know")
		}

		now = tlsConfigFor(t, ca, ca, "a", time.Hour)
		time.Sleep(2 * time.Minute)
		a.renewAndPrune(time.Now())
		if len(a.told) != 1 || bytes.Equal(a.Proof(), old) {
			t.Errorf("told %v", a.told)
		}

		b.told = nil
		b.FilterMessage(a.Proof())
		b.FilterMessage(old)
		if !bytes.HasSuffix(a.Proof(), b.known["a~1"].proof) || len(b.told) != 1 {
			t.Errorf("the old one holds, told %v", b.told)
		}

		b.renewAndPrune(time.Now())
		if b.known["gone~1"] != nil || b.known["a~1"] == nil {
			t.Error("who is gone is kept, or who is there is not")
		}
	})
}

// No message causes a panic, and no unsigned message is trusted.
func FuzzFilterMessage(f *testing.F) {
	a, err := certs.NewAuthority("ca", time.Hour)
	if err != nil {
		f.Fatal(err)
	}

	cert, key, err := a.Issue("a", time.Hour)
	if err != nil {
		f.Fatal(err)
	}

	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		f.Fatal(err)
	}

	r, err := NewAuthenticator(&tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: a.Pool()}, "test",
		"a~1", Hooks{
			CountDrop:  func(packet.DropReason, error) {},
			LookupBoot: func(string) (known, alive bool) { return true, false },
			Broadcast:  func(string, []byte) {},
		})
	if err != nil {
		f.Fatal(err)
	}

	for kind := range byte(6) {
		f.Add(append(head(kind, "a~1"), make([]byte, 100)...))
	}

	f.Add(r.Proof())
	f.Add([]byte{1, 0, 0, 0, 0, 2, 4, 9})
	f.Fuzz(func(t *testing.T, b []byte) {
		_, _, ok := splitWireHeader(b)
		if ok && b[0] != msgCoordinate && b[0] != msgVerdict && r.FilterMessage(b) != nil {
			t.Errorf("%q is believed", b)
		}
		r.FilterPushPull(b)
	})
}
