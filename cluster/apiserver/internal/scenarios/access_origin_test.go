package scenarios

import (
	"encoding/base64"
	"net/http"
	"testing"
	"time"

	"github.com/gorilla/websocket"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// dialWatchWithTLS returns the status of the handshake.
func dialWatchWithTLS(c *servertest.Client) int {
	c.T.Helper()
	transport := c.HTTP.Transport.(*http.Transport)
	dialer := websocket.Dialer{
		NetDialContext:  transport.DialContext,
		TLSClientConfig: transport.TLSClientConfig.Clone(),
	}
	dialer.TLSClientConfig.NextProtos = nil

	conn, response, err := dialer.Dial("wss"+c.URL[len("https"):]+accessMaps+"?watch=true", c.Header)
	if response == nil {
		c.T.Fatal(err)
	}
	defer response.Body.Close()

	if conn != nil {
		conn.Close()
	}

	return response.StatusCode
}

func TestCertificateDoesNotCountForAnotherSite(t *testing.T) {
	scale.Gate(t)

	inAccessLab(t, cluster.LocalConfig{}, func(t *testing.T, l accessLab) {
		const other, agent = "https://other.example", "Mozilla/5.0 (X11; Linux x86_64)"
		logins := l.logIn(apiserver.User{Name: "ann", Groups: []string{"system:masters"}}, time.Hour)
		program, browser := logins[0], logins[0].With("User-Agent", agent)

		for name, row := range map[string]struct {
			client *servertest.Client
			want   int
		}{
			"another site":            {browser.With("Origin", other), 401},
			"a sandbox":               {browser.With("Origin", "null"), 401},
			"another user agent":      {program.With("Origin", other).With("Sec-Fetch-Site", "cross-site"), 401},
			"this site":               {browser.With("Origin", browser.URL), 101},
			"no browser":              {program.With("Origin", "http://localhost"), 101},
			"a proxy's certificate":   {browser.With("Origin", other).With("X-Forwarded-For", "127.0.0.1"), 101},
			"a token of a site's own": {logins[1].With("User-Agent", agent).With("Origin", other), 101},
		} {
			if got := dialWatchWithTLS(row.client); got != row.want {
				t.Errorf("%s: got %d, want %d", name, got, row.want)
			}
		}

		expectUser("", browser.With("Origin", other))
		expectUser("ann", browser) // on the same connection
	})
}

func TestPasswordDoesNotCountForAnotherSite(t *testing.T) {
	scale.Gate(t)

	configure := func(cfg *apiserver.Config) {
		cfg.Handlers = []apiserver.PathHandler{{
			Path: "/feed/", Group: "example.com", Resource: "feeds",
			Describe: func(*http.Request) (verb, name string) { return "", "" },
			Handler:  http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}),
		}}
	}

	servertest.Run(t, servertest.Config{Server: configure}, func(t *testing.T, c *servertest.Cluster) {
		token := rowsMust(c.Server.Token(t.Context(), apiserver.User{Name: "ann"}, time.Hour))
		browser := c.As().With("Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte("ann:"+token)))

		browser.Do("POST", "/feed/", "")
		browser.With("Origin", "https://other.example").Refused(401, "Unauthorized", "POST", "/feed/", "")
	})
}
