package scenarios

import (
	"io"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func threeQuietServers() cluster.LocalConfig {
	return cluster.LocalConfig{Nodes: 3, Node: cluster.Config{Failover: 30 * time.Second}}
}

func TestCutOffServerStopsTrustingLogins(t *testing.T) {
	scale.Gate(t)

	inAccessLab(t, threeQuietServers(), func(t *testing.T, l accessLab) {
		const stale = accessSecrets + "/db?resourceVersion=0"
		l.Do("POST", accessSecrets, "{metadata: {name: db}, stringData: {a: hunter2}}")
		bindToStrangers(l.Client, "system:service-account-issuer-discovery")
		grantRules(l.Client, "carl", "{verbs: [get], apiGroups: [''], resources: [secrets]}")

		masters := []string{"system:masters"}
		revoked := l.logIn(apiserver.User{Name: "ann", Groups: masters}, time.Hour)
		others := append(l.logIn(apiserver.User{Name: "bob", Groups: masters}, time.Hour), l.Clients[2].As("carl"))
		all := slices.Concat(revoked, others)

		time.Sleep(time.Minute)
		l.Partition("n3")
		cut := time.Now()
		time.Sleep(10 * time.Second)
		l.check(l.Server.Revoke(t.Context(), "ann"))

		time.Sleep(time.Until(cut.Add(20 * time.Second)))
		for _, c := range all {
			c.Get(stale)
		}

		time.Sleep(time.Until(cut.Add(30 * time.Second)))
		for _, c := range all {
			for _, path := range []string{stale, "/api", "/ui/session.json", "/ui/state.json"} {
				c.Refused(503, "accepts no logins", "GET", path, "")
			}
		}

		stranger := l.connect(2, nil, nil, nil)
		stranger.Refused(503, "accepts no logins", "GET", issuerKeys, "")
		for _, path := range []string{"/healthz", "/livez", "/version", "/ui/"} {
			stranger.Get(path)
		}

		l.Clients[2].Get(stale) // a master of the application's
		l.Clients[2].With("Impersonate-User", "carl").Refused(503, "accepts no logins", "GET", stale, "")

		l.Heal()
		for _, c := range revoked {
			for a := c.Try("GET", stale, ""); a.Code != 401; a = c.Try("GET", stale, "") {
				if a.Code != 503 || time.Since(cut) > 10*time.Minute {
					t.Fatalf("a user who is revoked gets %s", a.Body)
				}
			}
		}

		for _, c := range others {
			c.Get(stale)
		}
	})
}

func TestCutOffServerEndsItsStreams(t *testing.T) {
	scale.Gate(t)

	const grace = 2 * time.Minute
	configure := func(cfg *apiserver.Config) {
		cfg.CutOffGrace = grace
		cfg.Handlers = []apiserver.PathHandler{{
			Path: "/feed/", Group: "example.com", Resource: "feeds",
			Describe: func(*http.Request) (verb, name string) { return "", "" },
			Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				_ = http.NewResponseController(w).Flush()
				select {
				case <-r.Context().Done():
				case <-time.After(10 * grace):
				}
			}),
		}}
	}

	cfg := servertest.Config{Cluster: threeQuietServers(), Server: configure}
	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		stream := c.As("ann").Send("GET", "/feed/", "")
		defer stream.Body.Close()

		c.Partition("n1") // a stream survives a short cut
		time.Sleep(grace / 2)
		c.Heal()
		time.Sleep(grace)

		c.Partition("n1")
		cut := time.Now()
		_, _ = io.Copy(io.Discard, stream.Body)
		if lasted := time.Since(cut); lasted < grace*3/4 || lasted > grace+time.Second {
			t.Errorf("the stream has lasted for %v after the cut", lasted)
		}
	})
}
