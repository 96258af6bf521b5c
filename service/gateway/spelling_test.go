package gateway_test

import (
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestHeadersAreSpeltAsConfigured(t *testing.T) {
	inLab(t, func(l *lab) {
		heads := make(chan string, 1)
		backend := l.startWireBackend("soap", func(w *wire) {
			head := ""
			for !strings.HasSuffix(head, "\r\n\r\n") {
				head += must(w.in.ReadString('\n'))
			}
			heads <- head
			w.say("HTTP/1.1 204 \r\netag: 1\r\nDate: today\r\n\r\n")
		})

		l.open(gateway.Config{HeaderSpellings: []string{"X-API-Key", "ETag", "date"}}, gateway.Spec{
			Routes: []gateway.Route{{Name: "all", Backends: to(backend)}},
		})
		got := l.dialWire("80").say(
			"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nSOAPAction: buy\r\nx-api-key: 1\r\nx-api-key: 2\r\n\r\n",
		).hearAll()
		expect(l, "response", got, "HTTP/1.1 204 No Content\r\nETag: 1\r\ndate: today\r\nConnection: close\r\n\r\n")
		head := <-heads
		expectSubstring(l, "request", head, "\r\nSOAPAction: buy\r\n")
		expectSubstring(l, "request", head, "\r\nX-API-Key: 1\r\nX-API-Key: 2\r\n")
		expect(l, "copies", strings.Count(strings.ToLower(head), "soapaction"), 1)
	})

	_, err := gateway.Open(gateway.Config{
		HeaderSpellings: []string{"content-length"},
		Limits:          gateway.Limits{StreamWindow: 1},
	})
	expectSubstring(t, "error", err.Error(), "HeaderSpellings[0]")
	expectSubstring(t, "error", err.Error(), "Limits.StreamWindow")
}
