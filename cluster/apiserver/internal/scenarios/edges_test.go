package scenarios

import (
	"bytes"
	"cmp"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

func TestOwnerThatDoesNotDecodeKeepsItsDependents(t *testing.T) {
	servertest.Run(t, servertest.Config{Server: func(c *apiserver.Config) {
		rooms := apiserver.KindOf(table.New[gameRoom](c.Node.Store, "/rooms/"), "game.example/v1", "Room")
		rooms.Namespaced = true
		c.Kinds = []apiserver.Kind{rooms}
	}}, func(t *testing.T, c *servertest.Cluster) {
		store := c.Node("n1").Store
		for _, key := range []string{"/rooms/a", "/rooms/default/a"} {
			_, err1 := store.Put(t.Context(), key, []byte(`{"players":1}`))
			c.Do("POST", leasesNS, "metadata: {name: a, "+
				ownedByAll(c.Get("/apis/game.example/v1/namespaces/default/rooms/a"))+"}")
			_, err2 := store.Put(t.Context(), key, []byte(`{"players":["as a later version writes them"]}`))
			time.Sleep(10 * time.Second)
			c.Get(leasesNS + "/a")
			if _, err := store.Delete(t.Context(), key); cmp.Or(err1, err2, err) != nil {
				t.Fatal(err1, err2, err)
			}

			c.Await(leasesNS+"/a", "code", "404")
		}
	})
}

func TestDeletionDropsNoOptionInSilence(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", leasesNS, "metadata: {name: b, "+ownedByAll(c.Do("POST", leasesNS, "metadata: {name: a}"))+"}")
		c.Refused(400, "query", "DELETE", leasesNS+"?dryRun=All&labelSelector=a=b;c=d", "")
		expectWarned(t, c.Do("DELETE", leasesNS+"/a?propagationPolicy=Orphan", "{kind: DeleteOptions, odd: 1}"), "odd")
		time.Sleep(10 * time.Second)
		wantAt(t, c.Get(leasesNS), "items.#", "1", "items.0.metadata.name", "b")
	})
}

// stallGizmoWatch returns the answer to a watch that has more to send than its connection holds.
func stallGizmoWatch(c *servertest.Cluster) io.ReadCloser {
	c.Do("POST", crdPath, gizmoDefinition)
	since := c.Get(gizmosV1).GetResourceVersion()
	for range 8 {
		c.Do("POST", gizmosV1, "metadata: {generateName: a, annotations: {a: "+strings.Repeat("a", 200<<10)+"}}")
	}
	synctest.Wait()
	defer synctest.Wait()
	return c.Send("GET", gizmosV1+"?watch=1&resourceVersion="+since, "").Body
}

func TestSlowWatchPrunesNothingByAnEarlierSchema(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		stallGizmoWatch(c).Close()
		events := c.Send("GET", gizmosV1+"?watch=1", "").Body // it stalls before it looks for changes
		defer events.Close()

		c.Do("JSONPATCH", gizmoCRD, "[{op: add, path: "+gizmoProps+"/shape, value: {type: string}}]")
		c.Do("POST", gizmosV1, "{metadata: {name: late}, spec: {shape: round}}")
		synctest.Wait()

		all, err := io.ReadAll(events)
		if err != nil || bytes.Contains(all, []byte(`"late"`)) && !bytes.Contains(all, []byte("round")) {
			t.Errorf("the watch has the object without its new field, or fails: %v", err)
		}
	})
}

func TestSlowWatchSeesObjectsGoWithTheirDefinition(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		events := stallGizmoWatch(c)
		defer events.Close()
		c.Do("DELETE", gizmoCRD, "")
		c.Await(gizmoCRD, "code", "404")
		began := time.Now()
		all, err := io.ReadAll(events)
		if n := bytes.Count(all, []byte(`"DELETED"`)); n != 8 || err != nil || time.Since(began) > time.Second {
			t.Errorf("%d of 8 deletions after %v: %v", n, time.Since(began), err)
		}
	})
}

func TestCloseDoesNotWaitForStalledClients(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		defer stallGizmoWatch(c).Close()
		defer c.Send("GET", gizmosV1, "").Body.Close()
		began := time.Now()
		c.Server.Close()
		if time.Since(began) > 5*time.Second {
			t.Errorf("Close takes %v", time.Since(began))
		}
	})
}

func TestPanicIsNotShownToTheClient(t *testing.T) {
	servertest.Run(t, servertest.Config{Server: func(c *apiserver.Config) {
		c.Logger = slog.New(slog.DiscardHandler)
		c.Authenticate = func(*http.Request) (*apiserver.User, error) { panic("private") }
	}}, func(t *testing.T, c *servertest.Cluster) {
		a := c.Try("GET", leasesNS, "")
		if a.Code != 500 || strings.Contains(a.Body, "private") || strings.Contains(a.Body, "goroutine") {
			t.Errorf("%d %.200s", a.Code, a.Body)
		}
	})
}

func TestCookieDoesNotCountForAnotherSite(t *testing.T) {
	servertest.Run(t, servertest.Config{Server: func(c *apiserver.Config) {
		c.Authenticate = func(r *http.Request) (*apiserver.User, error) {
			_, err := r.Cookie("session")
			return &apiserver.User{Name: "ann"}, err
		}
	}}, func(_ *testing.T, c *servertest.Cluster) {
		browser := c.With("Cookie", "session=1")
		for _, origin := range []string{"https://other.example", "null"} {
			browser.With("Origin", origin).Refused(401, "", "GET", "/api", "")
		}
		browser.Get("/api")
		browser.With("Origin", strings.Replace(c.URL, "http:", "https:", 1)).Get("/api")
	})
}

func TestCredentialEndsIfItsRevocationIsLost(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		err1 := c.Server.Revoke(t.Context(), "ann")
		token, err2 := c.Server.Token(t.Context(), apiserver.User{Name: "ann"}, time.Hour)
		ann := c.As().With("Authorization", "Bearer "+token)
		ann.Get("/api")
		// As after a restore, the store is behind the token, and may still be at the next revocation.
		if _, err := c.Node("n1").Store.Delete(t.Context(), authn.RevokedPrefix+"ann"); cmp.Or(err1, err2, err) != nil {
			t.Fatal(err1, err2, err)
		}
		ann.Refused(401, "", "GET", "/api", "")
	})
}
