package membership_test

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/logtest"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/membership/membershiptest"
)

type networkWithoutUDP struct{ clusterparts.Network }

func (n networkWithoutUDP) ListenPacket(ctx context.Context, network, addr string) (net.PacketConn, error) {
	c, err := n.Network.ListenPacket(ctx, network, addr)
	return muteConn{c}, err
}

type muteConn struct{ net.PacketConn }

func (muteConn) WriteTo(p []byte, _ net.Addr) (int, error) { return len(p), nil }

func TestBlockedUDPDoesNotFloodTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log logtest.Buffer
		c := membershiptest.Empty(t, membershiptest.Configure(func(cfg *membership.Config) {
			cfg.Network, cfg.Preset = networkWithoutUDP{cfg.Network}, membership.LAN
		}))
		c.Add(func(cfg *membership.Config) { cfg.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
		c.Add(nil)
		time.Sleep(3 * time.Minute)
		if n := strings.Count(log.String(), "level=WARN"); n < 3 || n > 15 {
			t.Errorf("%d warnings:\n%.2000s", n, log.String())
		}
	})
}

func TestVerifyConnectionKeepsAMemberOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "secret")
		if err := os.WriteFile(file, []byte(rand.Text()), 0o600); err != nil {
			t.Fatal(err)
		}

		// Only n0 has the check, so it also hears of n2 through n1.
		c := membershiptest.Empty(t, membershiptest.Configure(func(cfg *membership.Config) {
			secure, err := membership.LoadSecret(cfg.Name, file, nil)
			if err != nil {
				t.Fatal(err)
			}

			cfg.TLS = secure
			secure.VerifyConnection = func(state tls.ConnectionState) error {
				if cfg.Name == "n0" && state.VerifiedChains[0][0].Subject.CommonName == "n2" {
					return errors.New("revoked")
				}
				return nil
			}
		}))
		for range 3 {
			c.Add(nil)
		}

		time.Sleep(10 * time.Second)
		_, hasGood := c.Member("n0").Member("n1")
		_, hasRevoked := c.Member("n0").Member("n2")
		if !hasGood || hasRevoked {
			t.Errorf("n0 knows n1: %v, and n2: %v", hasGood, hasRevoked)
		}
	})
}
