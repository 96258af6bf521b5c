package runner

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strconv"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestGRPCProbe(t *testing.T) {
	check := func(http2 bool, service string) error {
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			request, _ := io.ReadAll(r.Body)
			if r.URL.Path != "/grpc.health.v1.Health/Check" || r.Header.Get("Content-Type") != "application/grpc" {
				return
			}
			_, _ = io.WriteString(w, map[string]string{
				"\x00\x00\x00\x00\x02\x0a\x00":     grpcServing,
				"\x00\x00\x00\x00\x06\x0a\x04down": "\x00\x00\x00\x00\x02\x08\x02",
			}[string(request)])
			w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
		}))

		server.Config.Protocols = new(http.Protocols)
		server.Config.Protocols.SetHTTP1(!http2)
		server.Config.Protocols.SetUnencryptedHTTP2(http2)
		server.Start()
		defer server.Close()

		addr, r := netip.MustParseAddrPort(server.Listener.Addr().String()), Running{}
		r.Status.Addrs = []netip.Addr{addr.Addr()}
		return r.Check(t.Context(), workload.Probe{TCP: true, GRPC: &service, Port: strconv.Itoa(int(addr.Port()))})
	}

	if err := check(true, ""); err != nil {
		t.Error(err)
	}

	for want, err := range map[string]error{
		"is not serving":    check(true, "down"),
		"no health check":   check(true, "unknown"),
		"gRPC health check": check(false, ""),
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}
