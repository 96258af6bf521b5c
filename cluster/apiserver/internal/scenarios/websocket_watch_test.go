package scenarios

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gorilla/websocket"

	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// dialWatch returns the status of the handshake, and a connection only with 101.
func dialWatch(c *servertest.Client, path string, protocols ...string) (*websocket.Conn, int) {
	c.T.Helper()
	dialer := websocket.Dialer{NetDialContext: c.HTTP.Transport.(*http.Transport).DialContext, Subprotocols: protocols}
	conn, response, err := dialer.Dial("ws"+strings.TrimPrefix(c.URL, "http")+path, c.Header)
	if response == nil {
		c.T.Fatal(err)
	}

	if conn != nil {
		c.T.Cleanup(func() { conn.Close() })
	}

	return conn, response.StatusCode
}

// nextSocketEvent expects a text message with exactly one event.
func nextSocketEvent(t *testing.T, conn *websocket.Conn) servertest.Answer {
	t.Helper()
	kind, message, err := conn.ReadMessage()
	event, undecodable := kube.Decode(message)
	if err := cmp.Or(err, undecodable); err != nil || kind != websocket.TextMessage {
		t.Fatalf("a message of kind %d has %q: %v", kind, message, err)
	}

	return servertest.Answer{Object: event, Body: string(message)}
}

func expectNormalClosure(t *testing.T, conn *websocket.Conn) {
	t.Helper()
	if _, message, err := conn.ReadMessage(); !websocket.IsCloseError(err, websocket.CloseNormalClosure) {
		t.Errorf("got %q and %v; want a normal closure", message, err)
	}
}

func TestWebSocketWatchSendsOneEventInEachMessage(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		from := c.Do("POST", leasesNS, "metadata: {name: a}").GetResourceVersion()
		c.Do("POST", leasesNS, "metadata: {name: b}")

		conn, _ := dialWatch(c.Client, leasesNS+"?watch=true&sendInitialEvents=true&allowWatchBookmarks=true"+
			"&resourceVersionMatch=NotOlderThan&timeoutSeconds=100")
		wantAt(t, nextSocketEvent(t, conn), "type", "ADDED", "object.metadata.name", "a")
		wantAt(t, nextSocketEvent(t, conn), "type", "ADDED", "object.metadata.name", "b")
		wantAt(t, nextSocketEvent(t, conn), "type", "BOOKMARK",
			"object.metadata.annotations", "map[k8s.io/initial-events-end:true]")

		c.Do("MERGE", leasesNS+"/a", "spec: {holderIdentity: x}")
		c.Do("DELETE", leasesNS+"/b", "")
		wantAt(t, nextSocketEvent(t, conn), "type", "MODIFIED", "object.spec.holderIdentity", "x")
		wantAt(t, nextSocketEvent(t, conn), "type", "DELETED", "object.metadata.name", "b")

		pong := ""
		conn.SetPongHandler(func(data string) error { pong = data; return nil })
		_ = conn.WriteMessage(websocket.TextMessage, []byte("a message of the client is ignored"))
		_ = conn.WriteMessage(websocket.PingMessage, []byte("alive?"))
		wantAt(t, nextSocketEvent(t, conn), "type", "BOOKMARK")
		if pong != "alive?" {
			t.Errorf("the answer to a ping is %q", pong)
		}

		expectNormalClosure(t, conn)

		store := c.Node("n1").Store
		if err := store.Compact(t.Context(), store.Revision()); err != nil {
			t.Fatal(err)
		}

		conn, _ = dialWatch(servertest.Serve(t, c.Node("n1"), nil), leasesNS+"?watch=true&resourceVersion="+from)
		wantAt(t, nextSocketEvent(t, conn), "type", "ERROR", "object.code", "410")
		expectNormalClosure(t, conn)
	})
}

func TestWebSocketWatchIsGuarded(t *testing.T) {
	configure := func(cfg *apiserver.Config) {
		cfg.Limits.Streams = 1
		byHeader := cfg.Authenticate
		cfg.Authenticate = func(r *http.Request) (*apiserver.User, error) {
			if session, err := r.Cookie("session"); err == nil {
				return &apiserver.User{Name: session.Value}, nil
			}
			return byHeader(r)
		}
	}

	servertest.Run(t, servertest.Config{Server: configure}, func(t *testing.T, c *servertest.Cluster) {
		const watch = leasesNS + "?watch=true"
		ann := grantRules(c.Client, "ann", "{verbs: [watch], apiGroups: ['*'], resources: [leases]}")
		browser := c.As().With("Cookie", "session=ann")

		for name, row := range map[string]struct {
			client *servertest.Client
			query  string
			want   int
		}{
			"no login":                {c.As(), "", 401},
			"no role":                 {c.As("bob"), "", 403},
			"a bad selector":          {ann, "&labelSelector=!", 400},
			"a login with any origin": {ann.With("Origin", "http://localhost"), "", 101},
			"a cookie of this site":   {browser.With("Origin", strings.Replace(c.URL, "http", "https", 1)), "", 101},
			"a cookie of another":     {browser.With("Origin", "https://other.example"), "", 401},
		} {
			conn, code := dialWatch(row.client, watch+row.query)
			if code != row.want {
				t.Errorf("%s: got %d, want %d", name, code, row.want)
			}

			if conn != nil { // that frees the user's only stream
				conn.Close()
				time.Sleep(time.Second)
			}
		}

		ann.With("Connection", "Upgrade").With("Upgrade", "websocket").Refused(400, "websocket", "GET", watch, "")

		token := rowsMust(c.Server.Token(t.Context(), apiserver.User{Name: "ann"}, time.Hour))
		bearer := "base64url.bearer.authorization.k8s.io." + base64.RawURLEncoding.EncodeToString([]byte(token))
		conn, code := dialWatch(c.As(), watch, bearer, "base64.binary.k8s.io")
		if code != 101 || conn.Subprotocol() != "base64.binary.k8s.io" {
			t.Fatalf("with a token in the subprotocol: %d", code)
		}

		if _, code := dialWatch(ann, watch); code != 429 {
			t.Errorf("a stream beyond the limit: %d", code)
		}

		began := time.Now()
		if err := c.Server.Revoke(t.Context(), "ann"); err != nil {
			t.Fatal(err)
		}

		expectNormalClosure(t, conn)
		if time.Since(began) > 10*time.Second {
			t.Errorf("the watch has lasted for %v after the revocation", time.Since(began))
		}
	})
}

func TestWebSocketWatchEndsWithEitherSide(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const watch = coreNS + "configmaps?watch=true&labelSelector=big"
		expectStreams := func(want int, when string) {
			t.Helper()
			synctest.Wait()
			if got := c.Server.Stats().Streams; got != want {
				t.Errorf("%s there are %d streams, want %d", when, got, want)
			}
		}

		conn, _ := dialWatch(c.Client, watch)
		_ = conn.WriteMessage(websocket.CloseMessage, websocket.FormatCloseMessage(websocket.CloseNormalClosure, ""))
		expectNormalClosure(t, conn)
		time.Sleep(time.Second)
		expectStreams(0, "after the client's close")

		big := state.ConfigMap{
			Labels: map[string]string{"big": ""},
			Data:   map[string]string{"k": strings.Repeat("x", 200<<10)},
		}
		for i := range 10 {
			rowsMust(c.Node("n1").ConfigMaps.Put(t.Context(), fmt.Sprint("default/big", i), big))
		}

		dialWatch(c.Client, watch)
		time.Sleep(30 * time.Second)
		expectStreams(1, "while a client pauses")
		time.Sleep(time.Minute)
		expectStreams(0, "after a client has not read for a minute")

		stalled, _ := dialWatch(c.Client, watch)
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()

		c.Server.Close()
		if _, err := io.Copy(io.Discard, stalled.NetConn()); err != nil || ctx.Err() != nil {
			t.Errorf("a client that does not read has held up Close: %v, %v", err, ctx.Err())
		}
	})
}
