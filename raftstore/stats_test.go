package raftstore_test

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

var _ = raftstore.Stats{} == raftstore.Stats{} // programs compare Stats

// startWithWarnings returns a cluster and its log of warnings.
func startWithWarnings(t *testing.T, voters int, set func(*raftstore.Config)) (*raftstoretest.Cluster, *lockedBuffer) {
	out := &lockedBuffer{}
	return raftstoretest.New(t, voters, raftstoretest.Configure(func(cfg *raftstore.Config) {
		cfg.Logger = slog.New(slog.NewTextHandler(out, &slog.HandlerOptions{Level: slog.LevelWarn}))
		set(cfg)
	})), out
}

func TestStatsShowFailingSnapshots(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c, log := startWithWarnings(t, 1, func(cfg *raftstore.Config) { cfg.SnapshotBytes = 1 << 20 })
		c.Disk("n0").Intercept(func(op disk.Op) (f disk.Fault) {
			if op.Kind == disk.Write && strings.Contains(op.Name, ".snap") {
				f.Err = disk.ErrFull
			}
			return f
		})

		write := func(times int) raftstore.Stats {
			for range times {
				mustPut(t, ctx, c.Leader(), "k", strings.Repeat("v", 100<<10))
				time.Sleep(time.Second)
			}
			return c.Leader().Stats()
		}

		failing := write(30)
		if failing.LogBytes < 3000<<10 || failing.SnapshotsFailed < 5 || failing.SnapshotsFailed > 11 {
			t.Errorf("LogBytes is %d after %d failures", failing.LogBytes, failing.SnapshotsFailed)
		}
		if lines := strings.Count(log.String(), "could not take a snapshot"); lines != 1 {
			t.Errorf("%d warnings", lines)
		}

		c.Disk("n0").Intercept(nil)
		if repaired := write(3); repaired.Snapshots != 1 || repaired.LogBytes > 300<<10 {
			t.Errorf("LogBytes is %d after %d snapshots", repaired.LogBytes, repaired.Snapshots)
		}
	})
}

func TestStatsShowTheClockOfASlowerVoter(t *testing.T) {
	for name, c := range map[string]struct {
		skew, atLeast time.Duration
		setsTTLs      bool
	}{
		"right":            {0, 0, true},
		"ahead, with TTLs": {1200 * time.Millisecond, 1100 * time.Millisecond, true},
		"ahead, idle":      {time.Hour, time.Hour - 2*time.Second, false},
		"behind, idle":     {-time.Hour, time.Hour - 2*time.Second, false},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, ctx context.Context) {
				cluster, log := startWithWarnings(t, 3, func(*raftstore.Config) {})
				leader, slower := cluster.Leader(), cluster.Follower().Stats().Name
				cluster.Delay(slower, leader.Stats().Name, 20*time.Millisecond)
				cluster.SkewClock(slower, c.skew)

				for range 6 {
					if c.setsTTLs {
						if _, err := leader.Put(ctx, "k", nil, raftstore.TTL(time.Minute)); err != nil {
							t.Fatal(err)
						}
					}
					time.Sleep(2 * time.Second)
				}

				if got := leader.Stats().ClockSkew; got < c.atLeast || got > c.skew.Abs() {
					t.Errorf("ClockSkew is %v", got)
				}
				if lines := strings.Count(log.String(), "clocks of two voters"); (lines == 1) != (c.skew != 0) {
					t.Errorf("the log has %q", log.String())
				}

				cluster.SkewClock(slower, 0)
				time.Sleep(15 * time.Second)
				if got := leader.Stats().ClockSkew; got != 0 {
					t.Errorf("ClockSkew is %v after the correction", got)
				}
			})
		})
	}
}

func TestStatsShowTheDisk(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1)
		store, d := c.Leader(), c.Disk("n0")
		d.SetCapacity(1 << 30)
		mustPut(t, ctx, store, "k", "v")
		time.Sleep(11 * time.Second)

		s := store.Stats()
		if s.DirBytes != d.Used() || s.DiskFreeBytes != 1<<30-d.Used() || s.DiskBytes != 1<<30 {
			t.Errorf("%d bytes are used, and Stats has %+v", d.Used(), s)
		}
		if s.Fsync.Counts[0] == 0 {
			t.Errorf("Fsync is %v", s.Fsync)
		}

		onDisk := raftstoretest.New(t, 1, raftstoretest.OnDisk()).Leader().Stats()
		if onDisk.DirBytes == 0 || runtime.GOOS == "linux" && onDisk.DiskFreeBytes == 0 {
			t.Errorf("on a real disk, Stats has %+v", onDisk)
		}
	})
}

func TestDeniedClientsAreCountedAndLoggedRarely(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		ca := newAuthority(t)
		c, log := startWithWarnings(t, 1, func(cfg *raftstore.Config) {
			cfg.TLS = tlsConfigFor(t, ca, cfg.Name)
			cfg.Permissions = raftstore.Permissions{{Name: "n0", Write: []string{""}}, {Name: "app", ClientOnly: true}}
		})

		app, err := client.Open(client.Config{
			Servers: []string{c.Addr("n0")}, Network: c.Network("app"), TLS: tlsConfigFor(t, ca, "app"),
		})
		if err != nil {
			t.Fatal(err)
		}
		defer app.Close()

		for range 70 {
			if _, err := app.Get(ctx, "k"); !errors.Is(err, raftstore.ErrDenied) {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
		}

		if denied := c.Leader().Stats().Denied; denied != 70 || strings.Count(log.String(), "caller=[app]") != 2 {
			t.Errorf("Denied is %d, and the log has %q", denied, log.String())
		}
	})
}

func TestExpiryFollowsRenewalsAndWarnsWhenTheyStop(t *testing.T) {
	scale.Gate(t)

	const life = 10 * time.Minute
	for _, source := range []string{"files", "hook"} {
		t.Run(source, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, _ context.Context) {
				ca, dir := newAuthority(t), t.TempDir()
				caPEM, _, _ := ca.PEM()
				renew := func() time.Time {
					cert, key, _ := ca.Issue("n0", life)
					for name, text := range map[string][]byte{"cert": cert, "key": key, "ca": caPEM} {
						if err := os.WriteFile(filepath.Join(dir, name), text, 0o600); err != nil {
							t.Fatal(err)
						}
					}
					return time.Now().Add(life).Truncate(time.Second)
				}

				renew()
				cert, key := filepath.Join(dir, "cert"), filepath.Join(dir, "key")
				c, log := startWithWarnings(t, 1, func(cfg *raftstore.Config) {
					cfg.TLS, _ = raftstore.LoadTLS(cert, key, filepath.Join(dir, "ca"), nil)
					if source == "hook" {
						cfg.TLS = &tls.Config{RootCAs: ca.Pool()}
						cfg.TLS.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
							pair, err := tls.LoadX509KeyPair(cert, key)
							return &pair, err
						}
					}
				})

				for range 2 {
					time.Sleep(5 * time.Minute)
					want := renew()
					time.Sleep(61 * time.Second)

					s := c.Leader().Stats()
					if !s.CertificateExpiry.Equal(want) || s.CAExpiry.IsZero() || s.CertificateExpiring {
						t.Fatalf("want the expiry %v in %+v", want, s)
					}
				}
				if log.String() != "" {
					t.Fatalf("the log has %q", log.String())
				}

				time.Sleep(8 * time.Minute)
				if !c.Leader().Stats().CertificateExpiring || strings.Count(log.String(), "expires soon") != 1 {
					t.Errorf("a minute before the expiry, the log has %q", log.String())
				}
			})
		})
	}
}

func TestExpiryOfTheCAOutlastsAHangingHook(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, _ context.Context) {
		want := time.Now().Add(time.Minute)
		ca, err := certs.NewAuthority("ca", time.Minute)
		if err != nil {
			t.Fatal(err)
		}

		var hangs atomic.Bool
		repaired := make(chan struct{})
		defer close(repaired)

		c, log := startWithWarnings(t, 1, func(cfg *raftstore.Config) {
			cfg.TLS = tlsConfigFor(t, ca, cfg.Name)
			cfg.TLS.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
				if hangs.Load() {
					<-repaired
				}
				return nil, nil
			}
		})

		time.Sleep(70 * time.Second)
		hangs.Store(true)
		time.Sleep(70 * time.Second)

		s := c.Leader().Stats()
		if !s.CAExpiry.Equal(want) || !s.CertificateExpiring || !strings.Contains(log.String(), "first=CA") {
			t.Errorf("the log has %q, and Stats %+v", log.String(), s)
		}
	})
}

func TestExpiryCoversASeparateClientCertificate(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, _ context.Context) {
		ca, want := newAuthority(t), time.Now().Add(time.Minute)
		cert, key, _ := ca.Issue("n0", time.Minute)
		pair, err := tls.X509KeyPair(cert, key)

		c, _ := startWithWarnings(t, 1, func(cfg *raftstore.Config) {
			cfg.TLS = tlsConfigFor(t, ca, cfg.Name)
			cfg.TLS.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
				return &pair, err
			}
		})

		time.Sleep(time.Second)
		if got := c.Leader().Stats().CertificateExpiry; !got.Equal(want) {
			t.Errorf("CertificateExpiry is %v, want %v", got, want)
		}
	})
}
