package gateway_test

import (
	"crypto/tls"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestStatsAndLogShowTheExpiryOfCertificates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		check := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}

		ca, err := certs.NewAuthority("ca", 24*time.Hour)
		check(err)

		routesWith := func(lives ...time.Duration) *gateway.Routes {
			secure := &gateway.ServerTLS{}
			for _, life := range lives {
				cert, key, err := ca.Issue("shop.example", life)
				check(err)
				pair, err := tls.X509KeyPair(cert, key)
				check(err)
				secure.Certificates = append(secure.Certificates, pair)
			}

			listener := gateway.Listener{Name: "https", Addr: ":443", TLS: secure}
			routes, err := gateway.NewRoutes(gateway.Spec{Listeners: []gateway.Listener{listener}})
			check(err)
			return routes
		}

		network := memnet.New(memnet.Config{})
		defer network.Close()

		var log strings.Builder
		g, err := gateway.Open(gateway.Config{
			Routes: routesWith(-time.Hour), Network: network.Host("edge"),
			Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn})),
		})
		check(err)
		defer g.Close()

		check(g.SetRoutes(routesWith(-time.Hour)))
		if !g.Stats().CertificateExpiring["https"] {
			t.Error("an expired certificate does not show")
		}

		check(g.SetRoutes(routesWith(-time.Hour, time.Hour)))
		s := g.Stats()
		if s.CertificateExpiring["https"] || time.Until(s.CertificateExpiry["https"]) != time.Hour {
			t.Errorf("with a successor, Stats has %+v", s)
		}
		if strings.Count(log.String(), "listener=https") != 1 {
			t.Errorf("the log has %q", log.String())
		}
	})
}
