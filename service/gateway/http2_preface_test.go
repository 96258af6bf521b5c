package gateway_test

import (
	"bytes"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// A server that stops listening resets the connections that the kernel has accepted for it, and one that hangs never
// reads them. A request that must not be repeated survives both only if it waits for the server's preface.
func TestHTTP2WaitsForServerPreface(t *testing.T) {
	for name, closeAfter := range map[string]time.Duration{"closes": time.Second, "is silent": time.Hour} {
		t.Run(name, func(t *testing.T) {
			inLab(t, func(l *lab) {
				mute := must(l.net.Host("mute").Listen(l.Context(), "tcp", ":8080"))
				defer mute.Close()

				received := make(chan []byte, 1)
				go func() {
					conn, err := mute.Accept()
					if err != nil {
						return
					}
					defer conn.Close()
					mute.Close()
					conn.SetReadDeadline(time.Now().Add(closeAfter))
					all, _ := io.ReadAll(conn)
					received <- all
				}()

				l.serve(gateway.Route{Name: "orders", Backends: []gateway.Backend{{
					Addrs: append(l.startNamed("live"), mute.Addr().String()), Protocol: gateway.HTTP2,
					Balance: &gateway.Balance{Algorithm: gateway.RoundRobin},
				}}})

				for range 2 {
					expect(l, "answer", l.send(http.MethodPost, "/", "one order").text, "live")
				}

				expect(l, "the mute endpoint got the request", bytes.Contains(<-received, []byte("one order")), false)
			})
		})
	}
}
