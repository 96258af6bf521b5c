package raftstore_test

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/logtest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestUnlistedNameCannotBeANode(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		var log logtest.Buffer
		ca := newAuthority(t)
		rules := raftstore.Permissions{{Name: "n0", Write: []string{""}}, {Name: "other"}, {Name: "n1"}}
		c := raftstoretest.New(t, 1, raftstoretest.Configure(func(cfg *raftstore.Config) {
			// Each certificate also has a name with an entry, and one without.
			cert, key, err := ca.Issue(cfg.Name, time.Hour, "other", "host.example")
			pair, pairErr := tls.X509KeyPair(cert, key)
			if err := errors.Join(err, pairErr); err != nil {
				t.Fatal(err)
			}

			cfg.TLS = &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: ca.Pool()}
			if cfg.Name == "n0" {
				cfg.Permissions, cfg.Logger = rules, slog.New(slog.NewTextHandler(&log, nil))
			}
		}))
		addLearner := func() *raftstore.Store {
			return c.Node(c.Add(func(cfg *raftstore.Config) { cfg.Learner = true }))
		}
		wantShutOut := func(s *raftstore.Store) {
			t.Helper()
			written := c.Node("n0").Revision()
			short, cancel := context.WithTimeout(ctx, 20*time.Second)
			defer cancel()

			err := s.WaitReady(short)
			if !errors.Is(err, raftstore.ErrDenied) || !strings.Contains(err.Error(), "an entry without rights") {
				t.Errorf("WaitReady: %v", err)
			}
			if s.Revision() >= written {
				t.Errorf("%s has revision %d", s.Stats().Name, s.Revision())
			}
		}

		mustPut(t, ctx, c.Leader(), "k", "v")
		edge := addLearner()
		wantValue(t, ctx, edge, "k", "v")

		// The leader still has the learner in its configuration, and dials it.
		rules[2].Name = "gone" // Restart opens with the same slice
		c.Stop("n0")
		c.Restart("n0")
		mustPut(t, ctx, c.Node("n0"), "k", "w")
		wantShutOut(edge)
		wantShutOut(addLearner())

		if n := strings.Count(log.String(), "n1 has no entry"); n == 0 || n > 10 {
			t.Errorf("%d lines name the cause:\n%s", n, log.String())
		}
	})
}

func TestUnlistedLearnerDoesNotOpen(t *testing.T) {
	_, err := raftstore.Open(raftstore.Config{
		Name: "edge", Dir: t.TempDir(), Learner: true, TLS: tlsConfigFor(t, newAuthority(t), "edge"),
		Permissions: raftstore.Permissions{{Name: "n0", Write: []string{""}}},
	})
	if paths := fieldErrorPaths(err); len(paths) != 1 || paths[0] != "Name" {
		t.Error(err)
	}
}
