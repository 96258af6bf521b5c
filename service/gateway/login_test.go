package gateway_test

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// startNTLMBackend logs a connection in by "NTLM hello" and then "NTLM name", and counts those that are open.
func (l *lab) startNTLMBackend(host string, open *atomic.Int64) string {
	return l.startWireBackend(host, func(w *wire) {
		open.Add(1)
		defer open.Add(-1)

		user, isChallenged := "", false
		for r, err := w.hearRequest(); err == nil; r, err = w.hearRequest() {
			_, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
			if isChallenged && token != "hello" {
				user = token
			}

			isChallenged = token == "hello"
			if isChallenged {
				w.say("HTTP/1.1 401 \r\nWww-Authenticate: NTLM challenge\r\nContent-Length: 0\r\n\r\n")
			} else if user == "" {
				w.say("HTTP/1.1 401 \r\nWww-Authenticate: NTLM\r\nContent-Length: 0\r\n\r\n")
			} else {
				w.say(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(user), user))
			}
		}
	})
}

func TestLoginOfAConnectionBelongsToItsClient(t *testing.T) {
	for client, afterwards := range map[string]string{
		"direct": "admin admin admin",
		"proxy":  "401 401 401",
		"HTTP/2": "401 401 401",
	} {
		inLab(t, func(l *lab) {
			var open atomic.Int64
			var cfg gateway.Config
			if client == "proxy" {
				cfg = l.trustClientAsProxy()
			} else if client == "HTTP/2" {
				l.useH2C()
			}

			l.open(cfg, gateway.Spec{Routes: []gateway.Route{{Name: "all", Backends: []gateway.Backend{
				{Addrs: []string{l.startNTLMBackend("a", &open), l.startNTLMBackend("b", &open)}},
				{Addrs: []string{l.startNTLMBackend("c", &open)}},
			}}}})

			for _, scheme := range []string{"NTLM", "negotiate", "NTLM", "Negotiate"} {
				expect(l, client+" begins", l.get("/", "Authorization: "+scheme+" hello").verdict(), "401")
				expect(l, client+" logs in", l.get("/", "Authorization: "+scheme+" admin").verdict(), "admin")
			}

			expect(l, client+" afterwards", l.listVerdicts(3, "/"), afterwards)
			stranger := l.dialWire("80")
			for range 20 {
				expect(l, "a stranger beside "+client, stranger.say(plainGet).hearReply().StatusCode,
					http.StatusUnauthorized)
			}

			l.settledStats()
			before := open.Load()
			l.client.CloseIdleConnections()
			l.settledStats()
			if client == "direct" {
				expect(l, "connections that end with the client's", before-open.Load(), 1)
			}
		})
	}
}
