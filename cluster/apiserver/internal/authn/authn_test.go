package authn

import (
	"context"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/pki"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

const (
	testAPI  = "https://api"
	robot    = AccountPrefix + "shop:robot"
	lifetime = time.Minute
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// lab has an issuer, and the account shop/robot with a pod and a Secret.
type lab struct {
	*Issuer
	t    *testing.T
	node *cluster.Node
}

func inLab(t *testing.T, name string, test func(l lab)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			nodes := must(cluster.Local(t.Context(), cluster.LocalConfig{Nodes: 1, InMemory: true, Node: cluster.Config{
				Failover: time.Minute,
				Run:      func(ctx context.Context, _ cluster.Running) error { <-ctx.Done(); return nil },
				Tune:     func(p *cluster.Parts) { p.Scheduler = nil },
			}}))
			defer nodes.Close()

			node := nodes.Node("n1")
			keys := &pki.Keys{Store: node.Store, Vault: node.Secrets}
			l := lab{&Issuer{Keys: keys, URL: testAPI, Secrets: node.Secrets}, t, node}
			l.check(l.Ensure(t.Context()))

			l.put(Accounts+"shop/robot", "{}")
			l.putSecret("")
			l.putPod()
			test(l)
		})
	})
}

func (l lab) check(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

func (l lab) put(key, value string) { must(l.Store.Put(l.t.Context(), key, []byte(value))) }
func (l lab) remove(key string)     { must(l.Store.Delete(l.t.Context(), key)) }
func (l lab) ref(key string) Ref    { return RefOf(must(l.Store.Get(l.t.Context(), key))) }
func (l lab) putPod()               { must(l.node.Pods.Put(l.t.Context(), "shop/p", workload.Pod{})) }

func (l lab) putSecret(token string) {
	must(l.Secrets.Put(l.t.Context(), "shop/s", state.Secret{Data: map[string][]byte{"token": []byte(token)}}))
}

func (l lab) holder() Holder {
	return Holder{Namespace: "shop", Account: l.ref(Accounts + "shop/robot")}
}

func (l lab) accountToken(h Holder, audiences ...string) string {
	return must(l.AccountToken(l.t.Context(), h, audiences, time.Now().Add(lifetime)))
}

func (l lab) certificate(template x509.Certificate) *x509.Certificate {
	encoded, _, err := must(l.Current(l.t.Context())).Issue(template, lifetime)
	l.check(err)
	block, _ := pem.Decode(encoded)
	return must(x509.ParseCertificate(block.Bytes))
}

type login func() (*Credential, error)

func (l lab) byToken(token string) login {
	return func() (*Credential, error) { return l.VerifyToken(l.t.Context(), token, testAPI) }
}

// issueAll returns a credential of each kind. All are of the same user.
func (l lab) issueAll() map[string]login {
	ctx := l.t.Context()
	cert := l.certificate(must(l.DescribeCertificate(ctx, kube.User{Name: robot})))

	ofPod, ofSecret, ofNode := l.holder(), l.holder(), l.holder()
	ofPod.Pod = l.ref(schema.Pods + "shop/p")
	ofPod.Node = Ref{Name: "gone", UID: "1"} // it only informs
	ofSecret.Secret = l.ref(schema.Secrets + "shop/s")
	ofNode.Node = l.ref(schema.Nodes + "n1")

	stored := must(l.StoredToken(ctx, ofSecret))
	l.putSecret(stored)

	return map[string]login{
		"certificate": func() (*Credential, error) { return l.VerifyCertificate(ctx, cert) },
		"user":        l.byToken(must(l.UserToken(ctx, kube.User{Name: robot}, time.Now().Add(lifetime)))),
		"account":     l.byToken(l.accountToken(l.holder())),
		"pod":         l.byToken(l.accountToken(ofPod)),
		"secret":      l.byToken(l.accountToken(ofSecret)),
		"node":        l.byToken(l.accountToken(ofNode)),
		"stored":      l.byToken(stored),
	}
}

func (l lab) expectEnded(all map[string]login, ended string) {
	l.t.Helper()
	for kind, verify := range all {
		_, err := verify()
		if strings.Contains(ended, kind) != errors.Is(err, ErrInvalid) || err != nil && !errors.Is(err, ErrInvalid) {
			l.t.Errorf("%s: got %v, and these should have ended: %q", kind, err, ended)
		}
	}
}

func TestWhatEndsEachCredential(t *testing.T) {
	const (
		ofAccount = "account pod secret node stored"
		all       = "certificate user " + ofAccount
		deleting  = `{"metadata":{"deletionTimestamp":"2000-01-01T00:00:00Z"}}`
	)

	for name, row := range map[string]struct {
		change func(l lab)
		ended  string
	}{
		"almost the lifetime":  {func(lab) { time.Sleep(lifetime - time.Second) }, ""},
		"the lifetime":         {func(lab) { time.Sleep(lifetime) }, strings.TrimSuffix(all, "stored")},
		"a revocation":         {func(l lab) { l.check(l.Revoke(l.t.Context(), robot)) }, all},
		"another's revocation": {func(l lab) { l.check(l.Revoke(l.t.Context(), robot+"2")) }, ""},
		"a rotation":           {func(l lab) { l.check(l.Rotate(l.t.Context())) }, all},
		"another issuer":       {func(l lab) { l.check(l.Publish(l.t.Context(), Public{URL: "https://b"})) }, ""},
		"a changed account":    {func(l lab) { l.put(Accounts+"shop/robot", `{"a":1}`) }, ""},
		"a new account":        {func(l lab) { l.remove(Accounts + "shop/robot"); l.put(Accounts+"shop/robot", "{}") }, ofAccount},
		"a new pod":            {func(l lab) { l.remove(schema.Pods + "shop/p"); time.Sleep(time.Second); l.putPod() }, "pod"},
		"a deleted node":       {func(l lab) { l.remove(schema.Nodes + "n1") }, "node"},
		"a changed Secret":     {func(l lab) { l.putSecret("another") }, "stored"},
		"a deleted Secret":     {func(l lab) { l.remove(schema.Secrets + "shop/s") }, "secret stored"},
		"a held account":       {func(l lab) { l.put(storage.SidePrefix+Accounts+"shop/robot", deleting) }, "stored"},
	} {
		inLab(t, name, func(l lab) {
			// A credential that has been verified before takes another path than one that has not.
			issued := l.issueAll()
			l.expectEnded(issued, "")

			row.change(l)
			l.expectEnded(issued, row.ended)
			clear(l.verified)
			l.expectEnded(issued, row.ended)

			if row.ended == all {
				l.expectEnded(l.issueAll(), "")
			}
		})
	}
}

func TestCredentialsNameTheirUser(t *testing.T) {
	inLab(t, "", func(l lab) {
		ctx := l.t.Context()
		ann := kube.User{Name: "ann", UID: "7", Groups: []string{"dev"}, Extra: map[string][]string{"a": {"b"}}}
		ofPod := l.holder()
		ofPod.Pod = l.ref(schema.Pods + "shop/p")

		for _, row := range []struct {
			got                *Credential
			want, extra, value string
		}{
			{must(l.VerifyCertificate(ctx, l.certificate(must(l.DescribeCertificate(ctx, ann))))), "ann 7 [dev system:authenticated]", "a", "[]"},
			{must(l.byToken(must(l.UserToken(ctx, ann, time.Now().Add(lifetime))))()), "ann 7 [dev system:authenticated]", "a", "[b]"},
			{must(l.byToken(l.accountToken(ofPod))()), fmt.Sprint(robot, " ", ofPod.Account.UID, " [system:serviceaccounts system:serviceaccounts:shop system:authenticated]"), ExtraPrefix + "pod-name", "[p]"},
		} {
			u := row.got.User
			identity := fmt.Sprint(u.Name, " ", u.UID, " ", u.Groups)
			if identity != row.want || fmt.Sprint(u.Extra[row.extra]) != row.value {
				l.t.Errorf("got %+v, want %s with %s in %s", u, row.want, row.value, row.extra)
			}
		}
	})
}

func TestTokensAreOnlyForTheirAudiences(t *testing.T) {
	inLab(t, "", func(l lab) {
		const former, present = "https://former", "https://present"
		ctx := l.t.Context()
		tokens := map[string]string{"inner": l.accountToken(l.holder())}

		l.check(l.Publish(ctx, Public{URL: former}))
		tokens["former"] = l.accountToken(l.holder())

		l.check(l.Publish(ctx, Public{URL: present}))
		tokens["present"] = l.accountToken(l.holder())
		tokens["vault"] = l.accountToken(l.holder(), "vault")
		tokens["both"] = l.accountToken(l.holder(), "vault", testAPI)
		tokens["for the former name"] = l.accountToken(l.holder(), former)

		for _, row := range [][3]string{
			{"inner", testAPI + " " + present + " vault", testAPI + " " + present},
			{"former", testAPI + " vault", testAPI},
			{"former", present, present},
			{"present", testAPI + " " + former, testAPI},
			{"vault", "other vault", "vault"},
			{"vault", testAPI + " " + present, ""},
			{"vault", "", ""},
			{"both", "vault " + present, "vault " + present},
			{"for the former name", testAPI, ""},
		} {
			asked := strings.Fields(row[1])
			c, err := l.VerifyToken(ctx, tokens[row[0]], asked...)
			shared := strings.Join(must(l.SharedAudiences(ctx, c, asked)), " ")
			if shared != row[2] || errors.Is(err, ErrInvalid) != (row[2] == "") {
				l.t.Errorf("%q: got %q and %v", row, shared, err)
			}
		}
	})
}

func TestMalformedCredentialsAreRefused(t *testing.T) {
	inLab(t, "", func(l lab) {
		ctx := l.t.Context()
		encode := func(text string) string { return base64.RawURLEncoding.EncodeToString([]byte(text)) }
		parts := strings.Split(l.accountToken(l.holder()), ".")

		early := newClaims(testAPI, "ann", []string{testAPI}, time.Now().Add(time.Hour))
		*early.NotBefore += 600
		endless := newClaims(testAPI, "ann", []string{testAPI}, time.Time{})

		for name, token := range map[string]string{
			"empty":             "",
			"no JWT":            "a.b.c",
			"unsigned":          encode(`{"alg":"none"}`) + "." + parts[1] + ".",
			"another algorithm": encode(`{"alg":"HS256"}`) + "." + parts[1] + "." + parts[2],
			"other claims":      parts[0] + "." + encode(`{"sub":"root"}`) + "." + parts[2],
			"not valid yet":     must(l.signClaims(ctx, claims{Claims: early})),
			"without an end":    must(l.signClaims(ctx, claims{Claims: endless})),
		} {
			if _, err := l.byToken(token)(); !errors.Is(err, ErrInvalid) {
				l.t.Errorf("a token that is %s: %v", name, err)
			}
		}

		ofServer := must(l.DescribeCertificate(ctx, kube.User{Name: "ann"}))
		ofServer.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
		if _, err := l.VerifyCertificate(ctx, l.certificate(ofServer)); !errors.Is(err, ErrInvalid) {
			l.t.Errorf("a server's certificate: %v", err)
		}
	})
}
