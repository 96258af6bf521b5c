package gateway_test

import (
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// tokenIssuer publishes keys for a route of the lab's gateway. Without keys it hangs.
type tokenIssuer struct {
	route   gateway.Route
	keys    atomic.Pointer[[]byte]
	fetches atomic.Int64
}

func (l *lab) serveWithIssuer() *tokenIssuer {
	issuer := &tokenIssuer{}
	addr := l.startBackend("issuer", func(w http.ResponseWriter, r *http.Request) {
		issuer.fetches.Add(1)
		if keys := issuer.keys.Load(); keys != nil {
			time.Sleep(time.Millisecond)
			w.Write(*keys)
		} else {
			<-r.Context().Done()
		}
	})

	issuer.route = guardedBy(&gateway.Auth{
		JWT: &gateway.JWT{Issuer: "issuer", Audiences: []string{"shop"}, KeysURL: "http://" + addr + "/keys"},
	}, "in")
	l.serve(issuer.route)
	l.Cleanup(func() { time.Sleep(time.Second) })

	return issuer
}

func (i *tokenIssuer) publishKeys(keys ...tokenKey) { i.keys.Store(new(encodeKeySet(keys...))) }

func TestIssuersKeysRotate(t *testing.T) {
	inLab(t, func(l *lab) {
		issuer, first, second := l.serveWithIssuer(), newTokenKey("1"), newTokenKey("2")
		issuer.publishKeys(first)

		var clients sync.WaitGroup
		for range 10 {
			clients.Go(func() { expect(l, "first key", l.get("/", first.bearer(nil)).verdict(), "in") })
		}

		clients.Wait()
		l.setSpec(gateway.Spec{Routes: []gateway.Route{issuer.route}})
		expect(l, "made-up key", l.tallyVerdicts(10, "/", newTokenKey("x").bearer(nil))["401"], 10)
		expect(l, "fetches", issuer.fetches.Load(), 1)

		issuer.publishKeys(first, second)
		time.Sleep(10 * time.Second)
		expect(l, "new key", l.get("/", second.bearer(nil)).verdict(), "in")

		issuer.publishKeys(second)
		time.Sleep(5 * time.Minute)
		expect(l, "new key", l.get("/", second.bearer(nil)).verdict(), "in")
		time.Sleep(time.Second)
		expect(l, "withdrawn key", l.get("/", first.bearer(nil)).verdict(), "401")

		issuer.publishKeys(first)
		time.Sleep(time.Hour)
		expect(l, "key withdrawn while nobody asked", l.get("/", second.bearer(nil)).verdict(), "401")
		expect(l, "fetches", issuer.fetches.Load(), 4)
	})
}

func TestLastGoodKeysOutlastTheirIssuer(t *testing.T) {
	inLab(t, func(l *lab) {
		issuer, key := l.serveWithIssuer(), newTokenKey("1")
		expect(l, "without any keys", l.listVerdicts(2, "/", key.bearer(nil)), "503 503")
		issuer.publishKeys(key)
		time.Sleep(10 * time.Second)
		expect(l, "issuer up", l.get("/", key.bearer(nil)).verdict(), "in")

		for _, keys := range []*[]byte{nil, new([]byte("<html>")), nil} {
			issuer.keys.Store(keys)
			time.Sleep(6 * time.Minute)
			start := time.Now()
			expect(l, "issuer down", l.get("/", key.bearer(nil)).verdict(), "in")
			expect(l, "wait", time.Since(start), 0)
			synctest.Wait()
		}

		expect(l, "fetches", issuer.fetches.Load(), 5)
	})
}

func TestPublishedSecretsAreNoKeys(t *testing.T) {
	inLab(t, func(l *lab) {
		secret := tokenKey{jose.JSONWebKey{Key: []byte(strings.Repeat("s", 32))}, jose.HS256}
		l.serveWithIssuer().publishKeys(secret, newTokenKey("1"))
		expect(l, "a secret that anybody can fetch", l.get("/", secret.bearer(nil)).verdict(), "401")
	})
}

func TestFaultyKeysAreNamedAndPaddingIsForgiven(t *testing.T) {
	inLab(t, func(l *lab) {
		var log logBook
		padded, broken, wrapping := newTokenKey("padded"), newTokenKey("broken"), newTokenKey("wrapping")
		with := func(k tokenKey, members string) string {
			return "{" + members + "," + string(must(k.Public().MarshalJSON()))[1:]
		}

		issuer := l.serveWithIssuer()
		l.gateway.Close()
		l.open(gateway.Config{Logger: log.newLogger()}, gateway.Spec{Routes: []gateway.Route{issuer.route}})
		issuer.keys.Store(new([]byte(`{"keys": [7,` + with(broken, `"x5t": "?"`) + "," +
			with(wrapping, `"key_ops": ["wrapKey"]`) + "," +
			with(padded, `"key_ops": ["verify"], "x5t": "`+strings.Repeat("A", 27)+`="`) + "]}")))

		for _, key := range []tokenKey{padded, broken, wrapping} {
			expect(l, "a token of "+key.KeyID, l.get("/", key.bearer(nil)).verdict() == "in", key.KeyID == "padded")
			time.Sleep(time.Minute)
		}

		records := log.recordsOf("the issuer has faulty keys")
		expect(l, "lines", len(records), 1)
		expectSubstring(l, "log", records[0]["reason"].(string),
			`key 1 (kid "broken") is skipped: go-jose/go-jose: invalid JWK, x5t`)
		expectSubstring(l, "log", records[0]["reason"].(string), `key 3 (kid "padded") has "=" at the end of x5t`)
	})
}
