package gateway_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestForwardsRequestAndResponse(t *testing.T) {
	for _, protocol := range []gateway.BackendProtocol{gateway.HTTP1, gateway.HTTP2} {
		inLab(t, func(l *lab) {
			addr := l.startBackend("echo", func(w http.ResponseWriter, r *http.Request) {
				body := must(io.ReadAll(r.Body))
				w.Header().Set("Seen", fmt.Sprint(r.Proto[:6], " ", r.Method, " ", r.Host, " ", r.RequestURI))
				w.WriteHeader(http.StatusCreated)
				w.Write(body)
			})
			l.serve(gateway.Route{Name: "all", Backends: []gateway.Backend{{Addrs: []string{addr}, Protocol: protocol}}})
			for _, size := range []int{0, 1, 64 << 10, 64<<10 + 1, 1 << 20} {
				body := strings.Repeat("x", size)
				got := l.send("POST", "/a%2Fb//c?q=%zz;x", body)
				expect(l, "status", got.StatusCode, http.StatusCreated)
				expect(l, "request", got.Header.Get("Seen"), string(protocol)[:6]+" POST shop.test /a%2Fb//c?q=%zz;x")
				expect(l, "length of the body", len(got.text), size)
			}
		})
	}
}
